//! Stores the records of direct commits under a fixed set of keys.
//!
//! The runtime names each record after its transaction. Compaction would keep a tombstone for each of those keys for
//! `delete.retention.ms`, which is a day by default. A writer therefore reuses a few slots, whose values name the
//! record:
//!
//! ```text
//! key    <owner>#<token as 8 hex digits>.<slot number>
//! value  version u8 = 2  nameLength u8  name  packed record, unless that is empty
//! packed deflate(start u32  length u32  the record, in which `length` bytes at `start` were base64 and are decoded)
//! ```
//!
//! A *claim* is one process's ownership of the client. Each has a token of its own, so the late write of a replaced
//! owner cannot reach the slots of its successor.

use std::{
    collections::BTreeMap,
    io::{Read as _, Write as _},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use flate2::{Compression, read::DeflateDecoder, write::DeflateEncoder};

use super::markers::Owner;
use crate::mutex::Mutex;

const VERSION: u8 = 2;
/// Far above the limit of a record.
const MAX_UNPACKED_BYTES: u64 = 1 << 20;

/// The slots that this process uses, by owner.
#[derive(Default)]
pub(super) struct AllSlots(Mutex<BTreeMap<Owner, Slots>>);

impl AllSlots {
    pub(super) fn with<T>(&self, owner: &Owner, call: impl FnOnce(&mut Slots) -> T) -> T {
        call(self.0.lock().entry(owner.clone()).or_default())
    }
}

#[derive(Debug, Default)]
pub(super) struct Slots {
    claim: String,
    token: u32,
    /// The name of the record in each slot.
    names: Vec<Option<String>>,
}

impl Slots {
    /// Leaves the slots of an earlier claim to be removed like those of any other writer.
    pub(super) fn use_for(&mut self, claim: &str) {
        if self.claim != claim {
            *self = Self { claim: claim.to_owned(), token: uuid::Uuid::new_v4().as_fields().0, names: Vec::new() };
        }
    }

    fn position(&self, name: Option<&str>) -> Option<usize> {
        self.names.iter().position(|held| held.as_deref() == name)
    }

    fn key(&self, number: usize) -> String {
        format!("{:08x}.{number}", self.token)
    }

    pub(super) fn find(&self, name: &str) -> Option<String> {
        self.position(Some(name)).map(|number| self.key(number))
    }

    /// The key of the slot that has this record from now on.
    pub(super) fn assign(&mut self, name: &str) -> String {
        let number = self.position(Some(name)).or_else(|| self.position(None)).unwrap_or(self.names.len());
        match self.names.get_mut(number) {
            Some(held) => *held = Some(name.to_owned()),
            None => self.names.push(Some(name.to_owned())),
        }
        self.key(number)
    }

    /// Call it only once the slot's tombstone is acknowledged. That could otherwise remove the slot's next record.
    pub(super) fn free(&mut self, name: &str) {
        for held in &mut self.names {
            held.take_if(|held| held == name);
        }
    }
}

pub(super) fn encode(name: &str, record: &[u8]) -> Vec<u8> {
    let mut value = vec![VERSION, name.len() as u8];
    value.extend(name.as_bytes());
    if record.is_empty() {
        return value;
    }
    let mut encoder = DeflateEncoder::new(value, Compression::default());
    // Writing to memory cannot fail.
    encoder.write_all(&without_base64(record)).and_then(|()| encoder.finish()).unwrap_or_default()
}

/// The name and the packed record in a value. `None` for any value but a slot's.
pub(super) fn split(value: &[u8]) -> Option<(&str, &[u8])> {
    let [VERSION, length, rest @ ..] = value else { return None };
    let (name, packed) = rest.split_at_checked(usize::from(*length))?;
    Some((str::from_utf8(name).ok()?, packed))
}

/// `None` if the bytes are damaged.
pub(super) fn unpack(packed: &[u8]) -> Option<Vec<u8>> {
    if packed.is_empty() {
        return Some(Vec::new());
    }
    let mut bytes = Vec::new();
    DeflateDecoder::new(packed).take(MAX_UNPACKED_BYTES).read_to_end(&mut bytes).ok()?;
    let (start, rest) = bytes.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let (before, rest) = rest.split_at_checked(u32::from_le_bytes(*start) as usize)?;
    let (decoded, after) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    Some([before, BASE64_STANDARD.encode(decoded).as_bytes(), after].concat())
}

/// Most of a commit record is one string of base64, which hides its repetitions from the compressor. Only canonical
/// base64 decodes, so encoding it again gives the same bytes.
fn without_base64(record: &[u8]) -> Vec<u8> {
    let mut longest = 0..0;
    let mut start = 0;
    for text in record.split(|byte| *byte == b'"') {
        if text.len() > longest.len() {
            longest = start..start + text.len();
        }
        start += text.len() + 1;
    }
    let (before, rest) = record.split_at(longest.start);
    let (text, after) = rest.split_at(longest.len());
    let (decoded, after) = BASE64_STANDARD.decode(text).map_or((Vec::new(), rest), |decoded| (decoded, after));
    let [start, length] = [before.len(), decoded.len()].map(|count| (count as u32).to_le_bytes());
    [&start, &length, before, &decoded, after].concat()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_record_reads_back_unchanged() {
        let payload = BASE64_STANDARD.encode("a position, ".repeat(50));
        let commit = format!(r#"{{"owner":"a","payload":"{payload}"}}"#);
        for record in ["", "\"", "QQ==", "\"QR==\"", "\"QQ\"", "x\"not base64\"", &commit] {
            let value = encode("commit_1", record.as_bytes());
            let (name, packed) = split(&value).unwrap();
            assert_eq!((name, unpack(packed).unwrap()), ("commit_1", record.as_bytes().to_vec()));
        }
        assert!(encode("commit_1", commit.as_bytes()).len() < commit.len() / 8);
    }

    #[test]
    fn a_stored_slot_is_read_and_other_values_are_not() {
        let value = b"\x02\x01a\x01\x0d\x00\xf2\xff\x02\0\0\0\x01\0\0\0{\"A\"}";
        let (name, packed) = split(value).unwrap();
        assert_eq!((name, unpack(packed)), ("a", Some(br#"{"QQ=="}"#.to_vec())));
        assert_eq!([split(b"\x01\x01a"), split(b"\x02\x05a")], [None, None]);
        assert_eq!(unpack(&packed[..9]), None);
    }

    #[test]
    fn a_claim_reuses_its_slots_and_the_next_claim_has_others() {
        let mut slots = Slots::default();
        let mut keys = BTreeSet::new();
        for number in 1..100 {
            slots.use_for("first");
            keys.insert(slots.assign(&number.to_string()));
            assert_ne!(slots.find(&number.to_string()), slots.find(&(number - 1).to_string()));
            slots.free(&(number - 1).to_string());
        }
        assert_eq!(keys.len(), 2);
        slots.use_for("second");
        assert_eq!(slots.find("99"), None);
        assert!(!keys.contains(&slots.assign("100")));
    }
}
