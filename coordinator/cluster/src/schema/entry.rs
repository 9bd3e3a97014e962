//! The value of `log/<partition>/<seq>`: one entry of a partition's log.
//!
//! An entry holds a batch of changes. A batch that is too large for one entry is split into *parts*, which take
//! consecutive entries. The layout is a version byte, a CRC-32, the [`Part`] header, a change count and the changes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    Seq,
    codec::{CorruptRecord, RawBytes, VERSION, decode_next, encode_into, strip_version},
};
use crate::partition::Partition;

/// A put or delete of one record of the coordinator's state.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Change {
    /// The record's key.
    pub key: Bytes,
    /// The new value, or `None` to delete the record.
    pub value: Option<Bytes>,
}

/// Changes that take effect atomically.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Batch {
    /// The batch number, which is one greater than that of the partition's previous batch.
    pub number: u64,
    /// The changes, with at most one for each key.
    pub changes: Vec<Change>,
}

/// A log entry: a whole batch, or one part of a split batch.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The entry's header.
    pub part: Part,
    /// The changes in this part.
    pub changes: Vec<Change>,
}

/// The header of a log entry, which identifies its batch and its position in that batch.
///
/// A batch takes effect only if the log has all of its parts in consecutive entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Part {
    /// The writer's load number, which grows with each change of the partition's owner like a leader epoch in Kafka.
    /// See [`Claim::load_count`](super::Claim::load_count).
    pub load_count: u64,
    /// The number of the batch.
    pub batch: u64,
    /// The index of this part in the batch, counted from 0.
    pub index: u32,
    /// Whether this part completes the batch.
    pub is_last: bool,
}

/// A single change is too large for a log entry, so its batch cannot be written.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("a record of {bytes} bytes exceeds the limit of {max_bytes}; raise etcd_max_entry_bytes")]
pub struct EntryError {
    /// The size of the change's key and value.
    pub bytes: usize,
    /// The maximum size of an entry.
    pub max_bytes: usize,
}

/// The maximum size of an entry without its changes: the version, the checksum, the four fields of [`Part`] and the
/// change count. postcard's varints take up to 10 bytes for a `u64`, and 5 for a `u32`.
const MAX_HEADER_BYTES: usize = 1 + 4 + 10 + 10 + 5 + 1 + 5;

impl Change {
    /// Returns the combined size of the key and the value.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    /// Returns an upper bound on the encoded size, which adds two lengths and the tag of the `Option`.
    fn max_encoded_bytes(&self) -> usize {
        5 + 1 + 5 + self.bytes()
    }
}

impl Batch {
    /// Returns the total size of all keys and values.
    pub fn bytes(&self) -> usize {
        self.changes.iter().map(Change::bytes).sum()
    }
}

impl Entry {
    /// Encodes the entry for position `seq` of the partition's log.
    pub fn encode(&self, partition: Partition, seq: Seq) -> Bytes {
        encode(partition, seq, self.part, &self.changes)
    }

    /// Decodes the entry at position `seq` of the partition's log. `key` is only used in error messages.
    ///
    /// # Errors
    /// The version is unknown, or the bytes are corrupt. An intact entry that was written for another partition or
    /// position fails its checksum too.
    pub fn decode(partition: Partition, seq: Seq, key: &[u8], bytes: &Bytes) -> Result<Self, CorruptRecord> {
        let rest = strip_version(key, bytes)?;
        let Some((crc, mut rest)) = rest.split_first_chunk::<4>() else {
            return Err(CorruptRecord::at_key(key, "the entry is truncated"));
        };
        if u32::from_le_bytes(*crc) != checksum(partition, seq, rest) {
            return Err(CorruptRecord::at_key(key, "checksum mismatch"));
        }
        let (part, count): (Part, u32) = decode_next(key, &mut rest)?;
        // Bounded by the input, so that a corrupt count cannot cause a huge allocation.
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

/// Encodes a batch as consecutive log entries of at most `max_bytes` each, starting at position `first_seq`.
///
/// `load_count` is the writer's load number. An empty batch takes one entry.
///
/// # Errors
/// A single change does not fit in an entry.
pub fn encode_batch(
    partition: Partition,
    first_seq: Seq,
    load_count: u64,
    batch: &Batch,
    max_bytes: usize,
) -> Result<Vec<Bytes>, EntryError> {
    // Each part is a range of indexes into `batch.changes`.
    let mut parts = Vec::new();
    let mut part_start = 0;
    let mut part_bytes = MAX_HEADER_BYTES;
    for (index, change) in batch.changes.iter().enumerate() {
        let change_bytes = change.max_encoded_bytes();
        if MAX_HEADER_BYTES + change_bytes > max_bytes {
            return Err(EntryError { bytes: change.bytes(), max_bytes });
        }
        if part_bytes + change_bytes > max_bytes {
            parts.push(part_start..index);
            part_start = index;
            part_bytes = MAX_HEADER_BYTES;
        }
        part_bytes += change_bytes;
    }
    parts.push(part_start..batch.changes.len());

    let last = parts.len() - 1;
    let mut seq = first_seq;
    let mut entries = Vec::with_capacity(parts.len());
    for (index, range) in parts.into_iter().enumerate() {
        let part = Part {
            load_count,
            batch: batch.number,
            index: u32::try_from(index).unwrap_or(u32::MAX),
            is_last: index == last,
        };
        entries.push(encode(partition, seq, part, batch.changes.get(range).unwrap_or_default()));
        seq = seq.next();
    }
    Ok(entries)
}

fn encode(partition: Partition, seq: Seq, part: Part, changes: &[Change]) -> Bytes {
    let max_change_bytes = changes.iter().map(Change::max_encoded_bytes).sum::<usize>();
    let mut bytes = Vec::with_capacity(MAX_HEADER_BYTES + max_change_bytes);
    // The zeros reserve space for the checksum, which covers everything after them.
    bytes.extend([VERSION, 0, 0, 0, 0]);
    encode_into(&mut bytes, &(part, u32::try_from(changes.len()).unwrap_or(u32::MAX)));
    for change in changes {
        encode_into(&mut bytes, &(RawBytes(&change.key), change.value.as_deref().map(RawBytes)));
    }
    let crc = bytes.get(5..).map_or(0, |rest| checksum(partition, seq, rest));
    if let Some(crc_field) = bytes.get_mut(1..5) {
        crc_field.copy_from_slice(&crc.to_le_bytes());
    }
    bytes.into()
}

/// Computes an entry's checksum. It covers the partition and the position too, so a misplaced entry reads as corrupt.
pub(super) fn checksum(partition: Partition, seq: Seq, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&partition.number().to_le_bytes());
    hasher.update(&seq.0.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}
