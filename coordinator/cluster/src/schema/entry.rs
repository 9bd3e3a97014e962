//! An entry of the log: a batch, or a part of one that is too large for an entry.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    Seq,
    codec::{CorruptRecord, RawBytes, VERSION, decode_next, encode_into, strip_version},
};
use crate::partition::Partition;

/// One change of a record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Change {
    /// Where.
    pub key: Bytes,
    /// The new value; `None` removes the key.
    pub value: Option<Bytes>,
}

/// Changes that take effect together.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Batch {
    /// Its number; each is one greater than the one before.
    pub number: u64,
    /// What changes; each key at most once.
    pub changes: Vec<Change>,
}

/// An entry of the log.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    /// Which part of which batch.
    pub part: Part,
    /// What it changes.
    pub changes: Vec<Change>,
}

/// Which part of which batch an entry is. Only a batch of which all parts are there, one behind the other, counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Part {
    /// The load that has written it.
    pub loads: u64,
    /// The number of the batch.
    pub batch: u64,
    /// Its place in the batch, from 0.
    pub index: u32,
    /// Whether it is the last one.
    pub is_last: bool,
}

/// A batch that no log takes.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("a record of {bytes} bytes exceeds the limit of {max_bytes}; raise etcd_max_entry_bytes")]
pub struct EntryError {
    /// What one change takes.
    pub bytes: usize,
    /// What an entry may take.
    pub max_bytes: usize,
}

/// What an entry takes beside its changes, at most: version, checksum, part, number of changes.
const HEAD_BYTES: usize = 1 + 4 + 10 + 10 + 5 + 1 + 5;

impl Change {
    /// How many bytes the key and the value have.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    /// What it takes in an entry, at most.
    fn encoded_bytes(&self) -> usize {
        5 + 1 + 5 + self.bytes()
    }
}

impl Batch {
    /// How many bytes the keys and values have in all.
    pub fn bytes(&self) -> usize {
        self.changes.iter().map(Change::bytes).sum()
    }
}

impl Entry {
    /// The entry for this place, as bytes.
    pub fn encode(&self, partition: Partition, seq: Seq) -> Bytes {
        encode(partition, seq, self.part, &self.changes)
    }

    /// Reads the entry of this place back.
    ///
    /// # Errors
    /// An unknown version, a wrong checksum (it was written for another place, if it is not damaged), or bytes that are
    /// not what was written.
    pub fn decode(partition: Partition, seq: Seq, key: &[u8], bytes: &Bytes) -> Result<Self, CorruptRecord> {
        let rest = strip_version(key, bytes)?;
        let Some((sum, mut rest)) = rest.split_first_chunk::<4>() else {
            return Err(CorruptRecord::at_key(key, "the entry is truncated"));
        };
        if u32::from_le_bytes(*sum) != checksum(partition, seq, rest) {
            return Err(CorruptRecord::at_key(key, "checksum mismatch"));
        }
        let (part, count): (Part, u32) = decode_next(key, &mut rest)?;
        let mut changes = Vec::with_capacity(rest.len().min(count as usize));
        for _ in 0..count {
            let (record, value): (&[u8], Option<&[u8]>) = decode_next(key, &mut rest)?;
            changes.push(Change { key: bytes.slice_ref(record), value: value.map(|value| bytes.slice_ref(value)) });
        }
        if rest.is_empty() {
            Ok(Self { part, changes })
        } else {
            Err(CorruptRecord::at_key(key, format!("{} trailing bytes", rest.len())))
        }
    }
}

/// The entries that a batch takes, from `first` on, none longer than `max_bytes`.
///
/// # Errors
/// A change by itself is longer.
pub fn encode_batch(
    partition: Partition,
    first: Seq,
    loads: u64,
    batch: &Batch,
    max_bytes: usize,
) -> Result<Vec<Bytes>, EntryError> {
    let mut parts = Vec::new();
    let (mut from, mut bytes) = (0, HEAD_BYTES);
    for (index, change) in batch.changes.iter().enumerate() {
        let more = change.encoded_bytes();
        if HEAD_BYTES + more > max_bytes {
            return Err(EntryError { bytes: change.bytes(), max_bytes });
        }
        if bytes + more > max_bytes {
            parts.push(from..index);
            (from, bytes) = (index, HEAD_BYTES);
        }
        bytes += more;
    }
    parts.push(from..batch.changes.len());
    let last = parts.len() - 1;
    let mut seq = first;
    let mut entries = Vec::with_capacity(parts.len());
    for (index, changes) in parts.into_iter().enumerate() {
        let part = Part {
            loads,
            batch: batch.number,
            index: u32::try_from(index).unwrap_or(u32::MAX),
            is_last: index == last,
        };
        entries.push(encode(partition, seq, part, batch.changes.get(changes).unwrap_or_default()));
        seq = seq.next();
    }
    Ok(entries)
}

fn encode(partition: Partition, seq: Seq, part: Part, changes: &[Change]) -> Bytes {
    let most = changes.iter().map(Change::encoded_bytes).sum::<usize>();
    let mut bytes = Vec::with_capacity(HEAD_BYTES + most);
    bytes.extend([VERSION, 0, 0, 0, 0]);
    encode_into(&mut bytes, &(part, u32::try_from(changes.len()).unwrap_or(u32::MAX)));
    for change in changes {
        encode_into(&mut bytes, &(RawBytes(&change.key), change.value.as_deref().map(RawBytes)));
    }
    let sum = bytes.get(5..).map_or(0, |rest| checksum(partition, seq, rest));
    if let Some(place) = bytes.get_mut(1..5) {
        place.copy_from_slice(&sum.to_le_bytes());
    }
    bytes.into()
}

/// Over the place, too: an entry that lies elsewhere is damage.
pub(super) fn checksum(partition: Partition, seq: Seq, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&partition.number().to_le_bytes());
    hasher.update(&seq.0.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}
