//! Cells: records of one client that share a key of the map. A client's record and its outcomes change together and are
//! small, and a key of etcd costs about as much as its value.

use std::{
    collections::BTreeMap,
    hash::{Hash, Hasher},
};

use bytes::Bytes;

use super::codec::{CorruptRecord, RawBytes, VERSION, decode_next, encode_into, strip_version};

/// Where a record belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement<'k> {
    /// To the partition, under its own key.
    Partition,
    /// To the client with this name, under its own key.
    Client(&'k [u8]),
    /// To the client with this name, in its cell.
    Cell(&'k [u8]),
}

/// Says of the key of a record where it belongs. Whoever makes the keys gives it; the first byte of none may be 0.
#[derive(Debug, Clone, Copy)]
pub struct Layout(pub fn(&[u8]) -> Placement<'_>);

impl Layout {
    /// Where the record with this key belongs.
    pub fn placement(self, key: &[u8]) -> Placement<'_> {
        (self.0)(key)
    }
}

// A program has one.
impl PartialEq for Layout {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Layout {}

impl Hash for Layout {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// Begins the key of a cell; its client's name follows.
const TAG: u8 = 0;

/// The records of a client that share a key of the map, by their own keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Cell(pub BTreeMap<Bytes, Bytes>);

/// The key of the map in which a record lies.
pub fn map_key(layout: Layout, record: &Bytes) -> Bytes {
    match layout.placement(record) {
        Placement::Cell(client) => [&[TAG], client].concat().into(),
        Placement::Partition | Placement::Client(_) => record.clone(),
    }
}

impl Cell {
    /// Whether this key of the map is one of a cell.
    pub fn is_cell_key(key: &[u8]) -> bool {
        key.first() == Some(&TAG)
    }

    /// Each record as how much of its key it shares with the one before, the rest of its key, and its value.
    pub fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        let mut before: &[u8] = &[];
        for (key, value) in &self.0 {
            let shared = key.iter().zip(before).take_while(|(a, b)| a == b).count().min(usize::from(u8::MAX));
            let rest = key.get(shared..).unwrap_or_default();
            encode_into(&mut bytes, &(u8::try_from(shared).unwrap_or_default(), RawBytes(rest), RawBytes(value)));
            before = key;
        }
        bytes.into()
    }

    /// Reads a cell back.
    ///
    /// # Errors
    /// An unknown version, or bytes that are not what was written.
    pub fn decode(at: &[u8], bytes: &Bytes) -> Result<Self, CorruptRecord> {
        let mut rest = strip_version(at, bytes)?;
        let mut records = BTreeMap::new();
        let mut before = Bytes::new();
        while !rest.is_empty() {
            let (shared, suffix, value): (u8, &[u8], &[u8]) = decode_next(at, &mut rest)?;
            let Some(shared) = before.get(..usize::from(shared)) else {
                return Err(CorruptRecord::at_key(at, "a key's shared prefix is longer than the previous key"));
            };
            let key = Bytes::from([shared, suffix].concat());
            if !records.is_empty() && key <= before {
                return Err(CorruptRecord::at_key(at, "the keys of the cell are not in order"));
            }
            records.insert(key.clone(), bytes.slice_ref(value));
            before = key;
        }
        Ok(Self(records))
    }
}
