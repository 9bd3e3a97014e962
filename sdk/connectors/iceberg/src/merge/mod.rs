//! Merges small manifests, for tables that set `commit.manifest-merge.enabled`.
//!
//! Only manifests with the same Avro type are merged, and each file's description is copied byte for byte. No writer's
//! metrics or partition values can therefore change.
//!
//! A merge writes out the snapshot id, the sequence numbers and the first row id that each entry had inherited. It
//! leaves delete manifests, manifests of other partition specs, and manifests from before an upgrade to format version
//! 2 as they are.

mod entries;

use std::cmp::Ordering;

use iceberg::spec::{Datum, FieldSummary, FormatVersion, ManifestContentType, ManifestFile, PrimitiveType};

pub(crate) use self::entries::Decoded;
use crate::{
    properties::{Properties, has_value},
    snapshot::NewSnapshot,
};

const DEFAULT_MIN_COUNT: usize = 100;
const DEFAULT_TARGET_BYTES: i64 = 8 << 20;
/// Bounds the requests of one commit to a table with a backlog of manifests.
const MAX_MANIFESTS: usize = 1000;

/// The manifests that this commit should merge, newest first.
pub(crate) fn choose<'a>(
    inherited: &'a [ManifestFile],
    spec_id: i32,
    version: FormatVersion,
    properties: &Properties,
) -> Vec<&'a ManifestFile> {
    if !has_value(properties, "commit.manifest-merge.enabled", "true") {
        return Vec::new();
    }
    let min_count = properties.get("commit.manifest.min-count-to-merge").and_then(|count| count.parse().ok());
    let target = properties.get("commit.manifest.target-size-bytes").and_then(|bytes| bytes.parse().ok());
    let mut remaining_bytes = target.unwrap_or(DEFAULT_TARGET_BYTES);
    let mut small: Vec<_> = inherited
        .iter()
        .filter(|each| each.content == ManifestContentType::Data && each.partition_spec_id == spec_id)
        .filter(|each| each.manifest_length < remaining_bytes / 2 && each.key_metadata.is_none())
        // A manifest from before an upgrade to version 2 has no place for sequence numbers.
        .filter(|each| version == FormatVersion::V1 || each.sequence_number > 0)
        .collect();
    // The commit's own manifest counts too.
    if small.len() + 1 < min_count.unwrap_or(DEFAULT_MIN_COUNT) {
        return Vec::new();
    }
    small.truncate(MAX_MANIFESTS);
    small.retain(|each| {
        remaining_bytes -= each.manifest_length;
        remaining_bytes >= 0
    });
    if small.len() < 2 { Vec::new() } else { small }
}

pub(crate) struct Merged {
    pub(crate) listed: ManifestFile,
    pub(crate) bytes: Vec<u8>,
    /// The locations of the manifests that it replaces.
    pub(crate) replaced: Vec<String>,
}

/// Merges each set of manifests with the same Avro type, numbered from 1. `types` are those of the partition fields.
pub(crate) fn merge(snapshot: &NewSnapshot<'_>, manifests: Vec<Decoded<'_>>, types: &[PrimitiveType]) -> Vec<Merged> {
    let mut groups: Vec<Vec<Decoded<'_>>> = Vec::new();
    for manifest in manifests {
        match groups.iter_mut().find(|group| group.first().is_some_and(|first| first.schema == manifest.schema)) {
            Some(group) => group.push(manifest),
            None => groups.push(vec![manifest]),
        }
    }
    let groups = groups.iter().filter(|group| group.len() > 1).zip(1..);
    groups.filter_map(|(group, number)| merge_group(snapshot, group, types, number)).collect()
}

fn merge_group(
    snapshot: &NewSnapshot<'_>,
    group: &[Decoded<'_>],
    types: &[PrimitiveType],
    number: usize,
) -> Option<Merged> {
    let bytes = entries::encode(group)?;
    let summary = |(index, kind)| {
        let summaries = group.iter().map(|each| each.listed.partitions.as_ref()?.get(index));
        combine(&summaries.collect::<Option<Vec<_>>>()?, kind)
    };
    let listed = ManifestFile {
        manifest_path: snapshot.manifest(number),
        manifest_length: bytes.len().try_into().ok()?,
        partition_spec_id: group.first()?.listed.partition_spec_id,
        content: ManifestContentType::Data,
        sequence_number: snapshot.sequence_number,
        min_sequence_number: group.iter().map(|each| each.listed.min_sequence_number).min()?,
        added_snapshot_id: snapshot.id,
        added_files_count: Some(0),
        existing_files_count: Some(group.iter().map(|each| each.files).sum::<usize>().try_into().ok()?),
        deleted_files_count: Some(0),
        added_rows_count: Some(0),
        existing_rows_count: Some(group.iter().map(|each| each.rows).sum()),
        deleted_rows_count: Some(0),
        partitions: types.iter().enumerate().map(summary).collect(),
        key_metadata: None,
        first_row_id: None,
    };
    Some(Merged { listed, bytes, replaced: group.iter().map(|each| each.listed.manifest_path.clone()).collect() })
}

/// `None` if the bounds cannot be compared, which leaves the manifest without summaries.
fn combine(summaries: &[&FieldSummary], kind: &PrimitiveType) -> Option<FieldSummary> {
    // Readers disagree about the order of UUIDs.
    if *kind == PrimitiveType::Uuid {
        return None;
    }
    let parse = |bytes: &[u8]| Datum::try_from_bytes(bytes, kind.clone()).ok().filter(|value| !value.is_nan());
    let lower: Vec<_> =
        summaries.iter().flat_map(|each| &each.lower_bound).map(|bytes| parse(bytes)).collect::<Option<_>>()?;
    let upper: Vec<_> =
        summaries.iter().flat_map(|each| &each.upper_bound).map(|bytes| parse(bytes)).collect::<Option<_>>()?;
    let compare = |a: &&Datum, b: &&Datum| a.partial_cmp(b).unwrap_or(Ordering::Equal);
    Some(FieldSummary {
        contains_null: summaries.iter().any(|each| each.contains_null),
        contains_nan: summaries.iter().try_fold(false, |any, each| Some(any | each.contains_nan?)),
        lower_bound: lower.iter().min_by(compare).map(Datum::to_bytes).transpose().ok()?,
        upper_bound: upper.iter().max_by(compare).map(Datum::to_bytes).transpose().ok()?,
    })
}
