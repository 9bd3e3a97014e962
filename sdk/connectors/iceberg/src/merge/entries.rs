//! Rewrites a manifest's live entries as existing ones, with the values that they inherited from the manifest list.

use std::{collections::BTreeMap, str::FromStr as _};

use apache_avro::Codec;
use iceberg::spec::{FormatVersion, ManifestFile};
use serde_json::{Value, json};

use crate::{
    avro::{Decoder, Encoder},
    manifest::{entry_type, optional},
};

const STATUS_EXISTING: i64 = 0;
const STATUS_DELETED: i64 = 2;
/// Field ids of the Iceberg specification.
const STATUS: i64 = 0;
const SNAPSHOT_ID: i64 = 1;
const DATA_FILE: i64 = 2;
const SEQUENCE_NUMBER: i64 = 3;
const FILE_SEQUENCE_NUMBER: i64 = 4;
const RECORD_COUNT: i64 = 103;
const FIRST_ROW_ID: i32 = 142;

/// The live entries of one manifest, already encoded for a merged one.
pub(crate) struct Decoded<'a> {
    pub(super) listed: &'a ManifestFile,
    pub(super) files: usize,
    pub(super) rows: u64,
    header: BTreeMap<String, String>,
    /// The Avro type of the encoded entries.
    pub(super) schema: Value,
    entries: Encoder,
    version: FormatVersion,
    next_row_id: Option<i64>,
}

impl<'a> Decoded<'a> {
    /// `None` if the manifest is malformed or has a layout that is not understood. It then stays as it is.
    pub(crate) fn new(listed: &'a ManifestFile, bytes: &[u8], version: FormatVersion) -> Option<Self> {
        let (mut header, blocks) = Decoder::container(bytes)?;
        let stored: Value = serde_json::from_str(&header.remove("avro.schema")?).ok()?;
        let mut data_file = fields(&stored)?.iter().find(|field| id(field) == Some(DATA_FILE))?.get("type")?.clone();
        if version == FormatVersion::V3 {
            let columns = data_file.get_mut("fields")?.as_array_mut()?;
            columns.retain(|field| id(field) != Some(FIRST_ROW_ID.into()));
            columns.push(optional(FIRST_ROW_ID, "first_row_id", "long"));
            header.insert("format-version".to_owned(), "3".to_owned());
        }
        let schema = entry_type(data_file, version);
        let next_row_id = listed.first_row_id.map(u64::cast_signed);
        let mut decoded =
            Self { listed, files: 0, rows: 0, header, schema, entries: Encoder::default(), version, next_row_id };
        for (count, block) in blocks {
            let mut block = block.to_vec();
            decoded.codec()?.decompress(&mut block).ok()?;
            let mut decoder = Decoder::new(&block);
            for _ in 0..count {
                decoded.copy_entry(&mut decoder, &stored)?;
            }
            if !decoder.is_empty() {
                return None;
            }
        }
        // The manifest list's counts, if it has them, show whether an entry was missed.
        match (listed.added_files_count, listed.existing_files_count) {
            (Some(added), Some(existing)) if u64::from(added) + u64::from(existing) != decoded.files as u64 => None,
            _ => Some(decoded),
        }
    }

    fn codec(&self) -> Option<Codec> {
        Codec::from_str(self.header.get("avro.codec").map_or("null", String::as_str)).ok()
    }

    fn copy_entry(&mut self, decoder: &mut Decoder<'_>, stored: &Value) -> Option<()> {
        let mut numbers = BTreeMap::new();
        let mut file = Encoder::default();
        for field in fields(stored)? {
            if id(field)? != DATA_FILE {
                numbers.insert(id(field)?, decoder.optional_long(field.get("type")?)?);
                continue;
            }
            for column in fields(field.get("type")?)? {
                let id = id(column)?;
                let kind = column.get("type")?;
                let bytes = decoder.skip(kind)?;
                if id == RECORD_COUNT || id == i64::from(FIRST_ROW_ID) {
                    numbers.insert(id, Decoder::new(bytes).optional_long(kind)?);
                }
                if id != i64::from(FIRST_ROW_ID) || self.version != FormatVersion::V3 {
                    file.fixed(bytes);
                }
            }
        }
        let number = |id: i64| numbers.get(&id).copied().flatten();
        let status = number(STATUS)?;
        let rows = number(RECORD_COUNT)?;
        if status == STATUS_DELETED {
            return Some(());
        }
        let out = &mut self.entries;
        out.long(STATUS_EXISTING);
        let snapshot_id = number(SNAPSHOT_ID).unwrap_or(self.listed.added_snapshot_id);
        if self.version == FormatVersion::V1 {
            out.long(snapshot_id);
        } else {
            // Only an added entry inherits its sequence numbers.
            let inherited = if status == STATUS_EXISTING { None } else { Some(self.listed.sequence_number) };
            out.optional_long(Some(snapshot_id));
            out.optional_long(Some(number(SEQUENCE_NUMBER).or(inherited)?));
            out.optional_long(number(FILE_SEQUENCE_NUMBER).or(inherited));
        }
        out.fixed(file.as_bytes());
        if self.version == FormatVersion::V3 {
            let own = number(FIRST_ROW_ID.into());
            out.optional_long(own.or(self.next_row_id));
            // Only an entry that inherits its row ids uses up the manifest's.
            if own.is_none() {
                self.next_row_id = self.next_row_id.map(|next| next.saturating_add(rows));
            }
        }
        self.rows = self.rows.checked_add(rows.try_into().ok()?)?;
        self.files += 1;
        Some(())
    }
}

/// One manifest with the entries of all, and the header of the first.
pub(super) fn encode(group: &[Decoded<'_>]) -> Option<Vec<u8>> {
    let first = group.first()?;
    let mut block: Vec<u8> = group.iter().map(|each| each.entries.as_bytes()).collect::<Vec<_>>().concat();
    first.codec()?.compress(&mut block).ok()?;
    let schema = ("avro.schema", json!(first.schema).to_string());
    let header: Vec<_> =
        first.header.iter().map(|(key, value)| (key.as_str(), value.clone())).chain([schema]).collect();
    Some(Encoder::container(&header, group.iter().map(|each| each.files).sum(), &block))
}

fn fields(record: &Value) -> Option<&Vec<Value>> {
    record.get("fields")?.as_array()
}

fn id(field: &Value) -> Option<i64> {
    field.get("field-id")?.as_i64()
}
