//! Writes a store's records to the map of a new partition.

use std::collections::BTreeMap;

use bytes::Bytes;
use thiserror::Error;

use crate::{
    compaction::CompactLog,
    limits::MAX_ENTRY_BYTES,
    ownership::FencingToken,
    schema::{Cell, Layout, map_key},
};

/// The records of a client do not fit a value of etcd.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the outcomes of client {client} take {bytes} bytes, but an etcd value is limited to {MAX_ENTRY_BYTES}")]
pub struct OutcomesTooLarge {
    /// Whose.
    pub client: String,
    /// How many bytes they take.
    pub bytes: usize,
}

/// Writes the records of a partition that was claimed for the first time, and has none.
///
/// # Errors
/// See [`OutcomesTooLarge`]; nothing was written.
pub fn import_records(
    hold: FencingToken,
    layout: Layout,
    records: &BTreeMap<Bytes, Bytes>,
) -> Result<CompactLog, OutcomesTooLarge> {
    let (mut map, mut cells) = (BTreeMap::new(), BTreeMap::<_, Cell>::new());
    for (record, value) in records {
        let key = map_key(layout, record);
        if Cell::is_cell_key(&key) {
            cells.entry(key).or_default().0.insert(record.clone(), value.clone());
        } else {
            map.insert(key, value.clone());
        }
    }
    for (key, cell) in cells {
        let bytes = cell.encode();
        if bytes.len() > MAX_ENTRY_BYTES {
            let client = key.get(1..).unwrap_or_default().escape_ascii().to_string();
            return Err(OutcomesTooLarge { client, bytes: bytes.len() });
        }
        map.insert(key, bytes);
    }
    Ok(CompactLog::for_import(hold, map))
}
