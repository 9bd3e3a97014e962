//! Builds the manifest list and the conditional catalog request of one commit attempt.
//!
//! The *head* is the table property named by `Append::key`. It holds the id of the client's latest transaction, and so
//! proves whether an attempt with an unknown outcome was applied.

use std::{collections::HashSet, time::UNIX_EPOCH};

use bytes::Bytes;
use iceberg::{
    io::FileIO,
    spec::{FormatVersion, ManifestFile, ManifestList, ManifestListWriter, PartitionSpec},
};
use ratified_lake::format::{Append, DataFile};
use ratified_runtime::SinkError;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{
    history::{HEAD_KEY, TXN_ID},
    metadata::{APPENDS, Metadata, Snapshot},
    properties::Properties,
};

/// A century, so that the table's `history.expire.max-ref-age-ms` cannot expire the tag that holds a job's state.
const TAG_AGE_MS: i64 = 100 * 365 * 24 * 60 * 60 * 1000;

/// The catalog applies all updates if all requirements hold, and otherwise none.
pub(crate) struct Commit {
    pub(crate) requirements: Value,
    pub(crate) updates: Value,
}

impl Commit {
    /// Adds a partition spec without making it the default.
    pub(crate) fn add_spec(table: &Metadata, spec: &PartitionSpec) -> Self {
        Self {
            requirements: json!([{"type": "assert-table-uuid", "uuid": table.table_uuid}]),
            updates: json!([{"action": "add-spec", "spec": spec}]),
        }
    }
}

/// The snapshot of one attempt. Its file names are unique, because an earlier attempt's request may still arrive.
pub(crate) struct NewSnapshot<'a> {
    pub(crate) table: &'a Metadata,
    pub(crate) parent: Option<&'a Snapshot>,
    pub(crate) id: i64,
    pub(crate) sequence_number: i64,
    manifest_stem: String,
    pub(crate) manifest_list: String,
    pub(crate) version: FormatVersion,
}

pub(crate) struct EncodedList {
    pub(crate) bytes: Bytes,
    /// The number of row ids that the list assigns, in format version 3.
    pub(crate) assigned_rows: Option<u64>,
}

impl<'a> NewSnapshot<'a> {
    pub(crate) fn new(table: &'a Metadata, attempt: Uuid) -> Result<Self, SinkError> {
        let (high, low) = attempt.as_u64_pair();
        // A random id that is not negative.
        let id = (high ^ low).cast_signed() & i64::MAX;
        let directory = table.manifest_directory();
        Ok(Self {
            table,
            parent: table.current_snapshot()?,
            id,
            sequence_number: table.last_sequence_number.saturating_add(1),
            manifest_stem: format!("{directory}/{attempt}"),
            manifest_list: format!("{directory}/snap-{id}-1-{attempt}.avro"),
            version: table.writable_version()?,
        })
    }

    fn parent_id(&self) -> Option<i64> {
        self.parent.map(|parent| parent.snapshot_id)
    }

    pub(crate) fn parent_list(&self) -> Option<&str> {
        self.parent?.manifest_list.as_deref()
    }

    /// The location of one of the attempt's manifests. Number 0 has the new files.
    pub(crate) fn manifest(&self, number: usize) -> String {
        format!("{}-m{number}.avro", self.manifest_stem)
    }

    /// The parent's data and delete manifests that have live files.
    pub(crate) fn decode_list(&self, bytes: &[u8]) -> iceberg::Result<Vec<ManifestFile>> {
        let manifests = parse_list(bytes, self.version)?.into_iter();
        Ok(manifests.filter(|each| each.has_added_files() || each.has_existing_files()).collect())
    }

    pub(crate) async fn encode_list(&self, manifests: Vec<ManifestFile>) -> iceberg::Result<EncodedList> {
        let output = FileIO::new_with_memory().new_output("memory:/list")?;
        let file = output.writer().await?;
        let first_row = self.table.next_row_id;
        let parent = self.parent_id();
        let mut writer = match self.version {
            FormatVersion::V1 => ManifestListWriter::v1(file, self.id, parent),
            FormatVersion::V2 => ManifestListWriter::v2(file, self.id, parent, self.sequence_number),
            FormatVersion::V3 => ManifestListWriter::v3(file, self.id, parent, self.sequence_number, Some(first_row)),
        };
        writer.add_manifests(manifests.into_iter())?;
        let assigned_rows = writer.next_row_id().map(|next| next - first_row);
        writer.close().await?;
        Ok(EncodedList { bytes: output.to_input_file().read().await?, assigned_rows })
    }

    fn describe(&self, summary: &Properties, assigned_rows: Option<u64>) -> Value {
        let now_ms: i64 = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(0);
        let is_v1 = self.version == FormatVersion::V1;
        let mut snapshot = json!({
            "snapshot-id": self.id,
            "parent-snapshot-id": self.parent_id(),
            "sequence-number": Some(self.sequence_number).filter(|_| !is_v1),
            // Catalogs reject a snapshot that predates the table's history, as it would with a slow clock.
            "timestamp-ms": now_ms.max(self.table.last_updated_ms),
            "manifest-list": self.manifest_list,
            "schema-id": self.table.current_schema_id,
            "summary": summary,
            "first-row-id": assigned_rows.and(Some(self.table.next_row_id)),
            "added-rows": assigned_rows,
        });
        if let Some(members) = snapshot.as_object_mut() {
            members.retain(|_, value| !value.is_null());
        }
        snapshot
    }

    /// Moves a tag to this snapshot, which has no rows and is on no branch. Its manifests carry copies of a job's state
    /// (`pins.rs`). The tag keeps snapshot expiry and the removal of orphan files from deleting them.
    pub(crate) fn tag(&self, name: &str, assigned_rows: Option<u64>) -> Commit {
        let earlier = self.table.tagged(name).map(|snapshot| snapshot.snapshot_id);
        Commit {
            requirements: json!([
                {"type": "assert-table-uuid", "uuid": self.table.table_uuid},
                {"type": "assert-ref-snapshot-id", "ref": name, "snapshot-id": earlier},
            ]),
            updates: json!([
                {"action": "add-snapshot", "snapshot": self.describe(&summary(&[], None), assigned_rows)},
                {
                    "action": "set-snapshot-ref", "ref-name": name, "type": "tag", "snapshot-id": self.id,
                    "max-ref-age-ms": TAG_AGE_MS,
                },
            ]),
        }
    }

    /// No requirement can guard a property. The head is safe because it changes only together with the guarded `main`.
    pub(crate) fn commit(&self, append: &Append, assigned_rows: Option<u64>) -> Commit {
        let mut summary = summary(&append.files, self.parent);
        // `history.rs` searches for these if a catalog has dropped the head.
        summary.extend([(TXN_ID.to_owned(), append.txn_id.to_string()), (HEAD_KEY.to_owned(), append.key.clone())]);
        let mut properties = Properties::from([(append.key.clone(), append.txn_id.to_string())]);
        if self.version == FormatVersion::V1 {
            // `Table::version` must grow with each append, so that a restored table is noticed. Version 1 has no
            // sequence numbers to show that.
            properties.insert(APPENDS.to_owned(), self.table.appends().saturating_add(1).to_string());
        }
        // A job that keeps its state in the table stores its source position in one more property.
        properties.extend(append.record.clone());
        let snapshot = self.describe(&summary, assigned_rows);
        // `set-snapshot-ref` replaces the whole reference, so it must repeat the branch's retention settings.
        let mut branch = self.table.main_branch().cloned().unwrap_or_default();
        let fixed = [("action", "set-snapshot-ref"), ("ref-name", "main"), ("type", "branch")];
        branch.extend(fixed.map(|(key, value)| (key.to_owned(), json!(value))));
        branch.insert("snapshot-id".to_owned(), json!(self.id));
        Commit {
            requirements: json!([
                {"type": "assert-table-uuid", "uuid": self.table.table_uuid},
                {"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": self.parent_id()},
                {"type": "assert-current-schema-id", "current-schema-id": self.table.current_schema_id},
            ]),
            updates: json!([
                {"action": "add-snapshot", "snapshot": snapshot},
                branch,
                {"action": "set-properties", "updates": properties},
            ]),
        }
    }
}

pub(crate) fn parse_list(bytes: &[u8], version: FormatVersion) -> iceberg::Result<Vec<ManifestFile>> {
    // The library's reader for version 1 loses the counts of lists that use the newer field names.
    let list = match ManifestList::parse_with_version(bytes, version.max(FormatVersion::V2)) {
        Err(_) if version == FormatVersion::V1 => ManifestList::parse_with_version(bytes, version),
        parsed => parsed,
    };
    Ok(list?.consume_entries().into_iter().collect())
}

/// A total that the parent lacks stays absent: engines answer `COUNT(*)` from the totals.
fn summary(files: &[DataFile], parent: Option<&Snapshot>) -> Properties {
    let partitions: HashSet<_> = files.iter().map(|file| &file.partition).collect();
    let mut summary = Properties::from([
        ("operation".to_owned(), "append".to_owned()),
        ("changed-partition-count".to_owned(), partitions.len().to_string()),
    ]);
    for (name, added) in [
        ("data-files", files.len() as u64),
        ("records", files.iter().map(|file| file.rows).sum()),
        ("files-size", files.iter().map(|file| file.bytes).sum()),
        ("delete-files", 0),
        ("position-deletes", 0),
        ("equality-deletes", 0),
    ] {
        if added > 0 {
            summary.insert(format!("added-{name}"), added.to_string());
        }
        let key = format!("total-{name}");
        let before = parent.map_or(Some(0), |parent| parent.summary.get(&key)?.parse().ok());
        if let Some(before) = before {
            summary.insert(key, added.saturating_add(before).to_string());
        }
    }
    summary
}
