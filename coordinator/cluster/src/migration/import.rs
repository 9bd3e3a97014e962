//! Imports a coordinator's data into a new partition in etcd.
//!
//! The data consists of *records*, which are keys with values. They bypass the partition's log, and go straight to the
//! *map*: the range of etcd keys where log compaction would put them.
//!
//! Most records get their own key in the map. To save keys, the small records of each *client* (a named writer, like a
//! `transactional.id` in Kafka) are packed into one value, a [`Cell`]. These are the record that describes the client,
//! and the outcomes of its finished transactions.

use std::collections::BTreeMap;

use bytes::Bytes;
use thiserror::Error;

use crate::{
    compaction::CompactLog,
    limits::MAX_ENTRY_BYTES,
    ownership::FencingToken,
    schema::{Cell, Layout, map_key},
};

/// A client's [`Cell`], which holds its transaction outcomes, is too large for an etcd value.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the outcomes of client {client} take {bytes} bytes, but an etcd value is limited to {MAX_ENTRY_BYTES}")]
pub struct OutcomesTooLarge {
    /// The client's name.
    pub client: String,
    /// The encoded size of the cell.
    pub bytes: usize,
}

/// Returns the state machine that writes `records` to a partition. It reuses `CompactLog`, which already writes a map
/// in several transactions, although there is no log to compact.
///
/// The partition must be empty, and must have had no earlier owner. `token` makes the writes fail if another process
/// takes the partition. `layout` determines which records go into a cell.
///
/// # Errors
/// See [`OutcomesTooLarge`]. Nothing has been written in that case.
pub fn import_records(
    token: FencingToken,
    layout: Layout,
    records: &BTreeMap<Bytes, Bytes>,
) -> Result<CompactLog, OutcomesTooLarge> {
    let mut map = BTreeMap::new();
    let mut cells = BTreeMap::<_, Cell>::new();
    for (record_key, value) in records {
        let key = map_key(layout, record_key);
        if Cell::is_cell_key(&key) {
            cells.entry(key).or_default().0.insert(record_key.clone(), value.clone());
        } else {
            map.insert(key, value.clone());
        }
    }
    for (key, cell) in cells {
        let bytes = cell.encode();
        if bytes.len() > MAX_ENTRY_BYTES {
            // A cell's key is a tag byte followed by the client's name.
            let client = key.get(1..).unwrap_or_default().escape_ascii().to_string();
            return Err(OutcomesTooLarge { client, bytes: bytes.len() });
        }
        map.insert(key, bytes);
    }
    Ok(CompactLog::for_import(token, map))
}
