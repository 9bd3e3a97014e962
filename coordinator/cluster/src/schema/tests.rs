//! Pins the bytes of each value that is stored in etcd, and checks that the decoders reject corrupt input.
//!
//! Every value is a version byte followed by postcard data. postcard writes an integer as a varint (300 is `ac02`), and
//! puts the length before a string or list. The argument `b"k"` is an etcd key, used only in error messages.

use std::collections::BTreeSet;

use bytes::Bytes;
use ratified_protocol::LoadNonce;
use uuid::Uuid;

use super::{codec::VERSION, *};
use crate::partition::{Partition, Partitions};

const ID: Uuid = Uuid::from_u128(0x0190_f2c4_7a61_7c3e_9d0a_0d0f_6b1c_2e3f);
const ID_HEX: &str = "0190f2c47a617c3e9d0a0d0f6b1c2e3f";

fn partition(number: u16) -> Partition {
    Partitions::new(64).unwrap().get(number).unwrap()
}

fn change(key: &'static str, value: Option<&'static str>) -> Change {
    Change { key: key.into(), value: value.map(Bytes::from) }
}

/// Checks that a value encodes to the hex string `golden`, and decodes back to itself.
fn check_encoding<T: Record + PartialEq + std::fmt::Debug>(record: &T, golden: &str) {
    assert_eq!(hex::encode(record.encode()), golden);
    assert_eq!(T::decode(b"k", &record.encode()).as_ref(), Ok(record));
}

#[test]
fn version_1_values_match_their_golden_bytes() {
    let partitions = Partitions::new(16).unwrap();
    let meta = Meta { cluster_id: ID, partitions, state: ClusterState::Halted };
    // `01` version, `10` length of the id, the id, `10` 16 partitions, `04` `Halted`.
    check_encoding(&meta, &format!("0110{ID_HEX}1004"));
    // A member is a live coordinator. `declined` lists the partitions that it recently failed to serve.
    let member = Member {
        url: "http://a".to_owned(),
        version: "1.2.3".to_owned(),
        is_leaving: true,
        declined: BTreeSet::from([partition(3)]),
    };
    // `01` version, `08 68..61` the URL, `05 31..33` "1.2.3", `01` is leaving, `01 03` a set with partition 3.
    check_encoding(&member, "0108687474703a2f2f6105312e322e33010103");
    // A claim names a partition's owner. `load_count` is the owner's epoch.
    let claim = Claim {
        load_count: 300,
        node: NodeId::new(ID),
        url: "http://a".to_owned(),
        state: ClaimState::Free,
        nonce: LoadNonce::new(Uuid::from_u128(7)),
    };
    // `01` version, `ac02` 300, `10` length of the id, the id, `08 68..61` the URL, `01` `Free`, 16 bytes of nonce.
    check_encoding(&claim, &format!("01ac0210{ID_HEX}08687474703a2f2f610100000000000000000000000000000007"));
    // `01` version, `ac02` 300 compaction writes, `05` the first position of the log.
    check_encoding(&CompactionState { done: 300, log_from: Seq(5) }, "01ac0205");
}

#[test]
fn entry_and_cell_match_their_golden_bytes() {
    // A log entry holds one part of an atomic batch of changes. Its header, a `Part`, has the writer's epoch
    // (`load_count`), the batch number, and the part's index. This entry is at position 9 of partition 3.
    let part = Part { load_count: 2, batch: 300, index: 1, is_last: true };
    let entry = Entry { part, changes: vec![change("ab", Some("x")), change("c", None)] };
    let bytes = entry.encode(partition(3), Seq(9));
    // Byte 0 is the version. Bytes 1 to 4 are the checksum.
    assert_eq!(hex::encode(&bytes[..1]), "01");
    // The header is `02` epoch, `ac02` batch 300, `01` index, `01` is last. Then `02` counts the changes:
    // - `02 6162` key "ab", `01` `Some`, `01 78` value "x".
    // - `01 63` key "c", `00` `None`.
    assert_eq!(hex::encode(&bytes[5..]), "02ac020101020261620101780163".to_owned() + "00");
    assert_eq!(Entry::decode(partition(3), Seq(9), b"k", &bytes), Ok(entry));
    // A `Cell` packs several keys and values into one value, and omits the prefix that a key shares with the previous
    // key. After the version `01` come:
    // - `00` nothing shared, `03 616162` "aab", `01 78` value "x".
    // - `02` two bytes shared ("aa"), `01 63` "c", `02 797a` value "yz".
    let cell = Cell([("aab".into(), "x".into()), ("aac".into(), "yz".into())].into());
    assert_eq!(hex::encode(cell.encode()), "0100036161620178020163".to_owned() + "02797a");
    assert_eq!(Cell::decode(b"k", &cell.encode()), Ok(cell));
}

#[test]
fn corrupt_or_misplaced_entry_is_rejected() {
    let part = Part { load_count: 1, batch: 0, index: 0, is_last: true };
    let entry = Entry { part, changes: vec![change("a", Some("x"))] };
    let bytes = entry.encode(partition(3), Seq(9));
    let decode_error = |partition, seq, bytes: &[u8]| {
        Entry::decode(partition, seq, b"k", &Bytes::copy_from_slice(bytes)).unwrap_err().to_string()
    };
    let mismatch = "damaged or unknown data at k: checksum mismatch";
    // The checksum covers the partition and the log position, so intact bytes in another place are rejected.
    assert_eq!(decode_error(partition(4), Seq(9), &bytes), mismatch);
    assert_eq!(decode_error(partition(3), Seq(10), &bytes), mismatch);
    // Flip one bit in each byte after the version.
    for index in 1..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[index] ^= 1;
        assert_eq!(decode_error(partition(3), Seq(9), &flipped), mismatch);
    }
    // Four bytes end within the checksum.
    assert!(decode_error(partition(3), Seq(9), &bytes[..4]).ends_with("the entry is truncated"));
}

#[test]
fn large_batch_is_split_into_parts_within_the_limit() {
    let value = Bytes::from(vec![7; 100]);
    let changes: Vec<_> = (0..10).map(|n| Change { key: vec![n].into(), value: Some(value.clone()) }).collect();
    let batch = Batch { number: 8, changes };
    // The owner's epoch is 2, and an entry holds at most 400 bytes, which is three of these changes.
    let entries = encode_batch(partition(0), Seq(5), 2, &batch, 400).unwrap();
    let parts: Vec<_> =
        (5..).zip(&entries).map(|(seq, bytes)| Entry::decode(partition(0), Seq(seq), b"k", bytes).unwrap()).collect();
    // Each entry respects the limit.
    assert!(entries.iter().all(|entry| entry.len() <= 400));
    let headers: Vec<_> = parts.iter().map(|entry| (entry.part.index, entry.part.is_last)).collect();
    // The ten changes take four parts, and only the final one is marked as last.
    assert_eq!(headers, [(0, false), (1, false), (2, false), (3, true)]);
    // Every part names the same epoch and batch, and together they hold all changes in order.
    assert!(parts.iter().all(|entry| (entry.part.load_count, entry.part.batch) == (2, 8)));
    assert_eq!(parts.into_iter().flat_map(|entry| entry.changes).collect::<Vec<_>>(), batch.changes);
}

#[test]
fn empty_batch_takes_one_entry_and_an_oversized_change_is_rejected() {
    let empty = Batch { number: 0, changes: Vec::new() };
    // In both calls, the owner's epoch is 1, and an entry holds at most 400 bytes.
    assert_eq!(encode_batch(partition(0), Seq(0), 1, &empty, 400).unwrap().len(), 1);
    // A key of 400 bytes leaves no space for the entry's header.
    let large = Batch { number: 1, changes: vec![change("a", None), Change { key: vec![1; 400].into(), value: None }] };
    let error = encode_batch(partition(0), Seq(1), 1, &large, 400).unwrap_err();
    assert_eq!(error.to_string(), "a record of 400 bytes exceeds the limit of 400; raise etcd_max_entry_bytes");
}

#[test]
fn unknown_versions_and_malformed_values_are_rejected() {
    let decode_error = |bytes: &[u8]| CompactionState::decode(b"a/fold/00", bytes).unwrap_err().to_string();
    let prefix = "damaged or unknown data at a/fold/00: ";
    // A valid value has three bytes here: the version 1 and two numbers.
    assert_eq!(decode_error(&[]), format!("{prefix}the value is empty"));
    assert_eq!(decode_error(&[2, 0, 0]), format!("{prefix}unknown version 2 of this record; upgrade ratifyd"));
    assert_eq!(decode_error(&[1, 0, 0, 0]), format!("{prefix}1 trailing bytes"));
    // The second number is missing. The rest of that message comes from postcard.
    assert!(decode_error(&[1, 0]).starts_with(prefix));
    // After the version byte, each record of a cell is: the length of the prefix that it shares with the previous key,
    // the length and bytes of the rest of its key, and the length and bytes of its value.
    // This cell has the key "b" and then the key "a", both with empty values.
    let unordered = Bytes::from_static(&[1, 0, 1, b'b', 0, 0, 1, b'a', 0]);
    assert!(Cell::decode(b"k", &unordered).unwrap_err().problem.contains("not in order"));
    // The first record claims to share one byte with a previous key, but there is none.
    let prefix_too_long = Bytes::from_static(&[1, 1, 1, b'b', 0]);
    assert!(Cell::decode(b"k", &prefix_too_long).unwrap_err().problem.contains("longer than the previous key"));
}

proptest::proptest! {
    #[test]
    fn decoders_never_panic(bytes: Vec<u8>) {
        // Start with a valid version byte, so that the random bytes get past the version check.
        let mut versioned = vec![VERSION];
        versioned.extend(&bytes);
        let versioned = Bytes::from(versioned);
        let _ = Meta::decode(b"k", &versioned);
        let _ = Member::decode(b"k", &versioned);
        let _ = Claim::decode(b"k", &versioned);
        let _ = CompactionState::decode(b"k", &versioned);
        let _ = Cell::decode(b"k", &versioned);
        // A valid checksum lets the input reach the rest of the decoder.
        let mut checksummed = vec![VERSION];
        checksummed.extend(entry::checksum(partition(0), Seq(0), &bytes).to_le_bytes());
        checksummed.extend(bytes);
        let _ = Entry::decode(partition(0), Seq(0), b"k", &checksummed.into());
    }

    #[test]
    fn cell_round_trips(records: std::collections::BTreeMap<Vec<u8>, Vec<u8>>) {
        let cell = Cell(records.into_iter().map(|(k, v)| (k.into(), v.into())).collect());
        proptest::prop_assert_eq!(Cell::decode(b"k", &cell.encode()), Ok(cell));
    }
}
