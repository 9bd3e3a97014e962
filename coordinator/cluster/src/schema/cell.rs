//! Packs several records of one client (a named writer, like Kafka's `transactional.id`) into one etcd value, a *cell*.
//!
//! Log compaction writes the latest value of each record to a range of etcd keys called the *map*, normally under one
//! key each. A client's own record and its transaction outcomes are small and change together, and an etcd key costs
//! about as much as such a value. These records therefore share a key.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::codec::{CorruptRecord, RawBytes, VERSION, decode_next, encode_into, strip_version};

/// The client that a record belongs to, if any, and how the record is stored in the map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement<'k> {
    /// The record belongs to no client, and has its own key.
    Partition,
    /// The record belongs to the named client, and has its own key.
    Client(&'k [u8]),
    /// The record belongs to the named client, and is stored in that client's [`Cell`].
    Cell(&'k [u8]),
}

/// A function from a record's key to its [`Placement`]. The crate `ratified-coordinator` supplies it, because that
/// crate defines the keys.
///
/// No record key may start with a zero byte, which marks the key of a cell.
#[derive(Debug, Clone, Copy)]
pub struct Layout(pub fn(&[u8]) -> Placement<'_>);

impl Layout {
    /// Returns the placement of the record with this key.
    pub fn placement(self, key: &[u8]) -> Placement<'_> {
        (self.0)(key)
    }
}

/// The first byte of a cell's key. The client's name follows it.
const CELL_TAG: u8 = 0;

/// The records of one client that are stored in a single etcd value, indexed by record key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Cell(pub BTreeMap<Bytes, Bytes>);

/// Returns the map key under which a record is stored: the key of its client's cell, or else its own key.
pub(crate) fn map_key(layout: Layout, record: &Bytes) -> Bytes {
    match layout.placement(record) {
        Placement::Cell(client) => [&[CELL_TAG], client].concat().into(),
        Placement::Partition | Placement::Client(_) => record.clone(),
    }
}

impl Cell {
    pub(crate) fn is_cell_key(key: &[u8]) -> bool {
        key.first() == Some(&CELL_TAG)
    }

    /// Encodes the cell with prefix compression. Each record is written as the length of the prefix that its key shares
    /// with the previous key, the rest of its key, and its value.
    pub fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        let mut previous_key: &[u8] = &[];
        for (key, value) in &self.0 {
            let common_len = key.iter().zip(previous_key).take_while(|(a, b)| a == b).count();
            // The length is stored in one byte.
            let prefix_len = common_len.min(usize::from(u8::MAX));
            let suffix = key.get(prefix_len..).unwrap_or_default();
            encode_into(&mut bytes, &(u8::try_from(prefix_len).unwrap_or_default(), RawBytes(suffix), RawBytes(value)));
            previous_key = key;
        }
        bytes.into()
    }

    /// Decodes a cell. `cell_key` is only used in error messages.
    ///
    /// # Errors
    /// The version is unknown, or the bytes are corrupt.
    pub fn decode(cell_key: &[u8], bytes: &Bytes) -> Result<Self, CorruptRecord> {
        let mut rest = strip_version(cell_key, bytes)?;
        let mut records = BTreeMap::new();
        let mut previous_key = Bytes::new();
        while !rest.is_empty() {
            let (prefix_len, suffix, value): (u8, &[u8], &[u8]) = decode_next(cell_key, &mut rest)?;
            let Some(prefix) = previous_key.get(..usize::from(prefix_len)) else {
                return Err(CorruptRecord::at_key(cell_key, "a key's shared prefix is longer than the previous key"));
            };
            let key = Bytes::from([prefix, suffix].concat());
            if !records.is_empty() && key <= previous_key {
                return Err(CorruptRecord::at_key(cell_key, "the keys of the cell are not in order"));
            }
            records.insert(key.clone(), bytes.slice_ref(value));
            previous_key = key;
        }
        Ok(Self(records))
    }
}
