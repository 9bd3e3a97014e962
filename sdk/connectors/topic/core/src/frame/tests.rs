//! Pins the stored bytes of frames and items, and checks that malformed frames are rejected.
//!
//! A *frame* is a batch of items that is appended to a topic's log atomically: a 45-byte header, the items, and a
//! CRC-32. An item is a kind byte followed by its fields in postcard format. Integers in items are varints, so 300 is
//! `ac02`. Lists and strings start with their length, and an `Option` with 00 for `None` or 01 for `Some`.

use std::fmt::Write as _;

use ratified_protocol::{Epoch, Outcome, TxnId};

use super::*;
use crate::lane_state::StateChange;

pub(crate) fn frame_id(counter: u64) -> FrameId {
    FrameId { writer: Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10), counter }
}

fn txn_id() -> TxnId {
    "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").unwrap();
        text
    })
}

fn place(at: u64, item: u32) -> Place {
    Place { at: Position::new(at), item }
}

/// Returns an item of each kind with its stored bytes in hex. These bytes must never change.
fn golden_items() -> Vec<(Item, &'static str)> {
    // A snapshot item (`Item::Snapshot`) stores a writer's state. Build one in which a transaction of epoch 2 is
    // prepared, epochs below 3 are fenced, and the log before position 7 was deleted. `place(300, 1)` is item 1 of the
    // frame at position 300.
    let mut state = LaneState::default();
    state.apply_change(place(300, 1), StateChange::Data(txn_id(), Epoch::new(2)));
    state.apply_change(place(301, 0), StateChange::Prepared(txn_id()));
    state.apply_change(place(302, 0), StateChange::Fence(Epoch::new(3)));
    state.apply_change(place(303, 0), StateChange::Snapshot(Position::new(7)));
    let message = Message::new("b").with_key("k").with_header("h", "v");
    let data = Data { txn_id: txn_id(), epoch: Epoch::new(2), index: 1, messages: vec![message.clone()] };
    let prepared = Prepared { txn_id: txn_id(), chunks: 2, messages: 5, frames: vec![300, 1] };
    let marker = |outcome, prepared, first| TxnMarker { txn_id: txn_id(), outcome, prepared, first };
    vec![
        (
            Item::Data(data),
            // Kind, id, epoch, index, message count, and the message: key "k", one header "h" = "v", payload "b".
            concat!("01", "0190f2c47a617c3e9d0a0d0f6b1c2e3f", "02", "01", "01", "01016b", "0101680176", "0162"),
        ),
        // Kind, id, chunk count, message count, and the transaction's frames. Each frame is given as the distance from
        // the previous one, so `[300, 1]` means positions 300 and 301.
        (Item::Prepared(prepared), concat!("02", "0190f2c47a617c3e9d0a0d0f6b1c2e3f", "02", "05", "02ac0201")),
        (
            Item::End(marker(Outcome::Committed, Some(place(301, 1)), Some(Position::new(300)))),
            // A commit marker: kind, id, 00 for committed, the `Prepared` item at `Some((301, 1))`, and the
            // transaction's first frame at `Some(300)`.
            concat!("03", "0190f2c47a617c3e9d0a0d0f6b1c2e3f", "00", "01ad0201", "01ac02"),
        ),
        // An abort marker: kind and id, then 01 for aborted, and 00 for each `None`.
        (Item::End(marker(Outcome::Aborted, None, None)), "030190f2c47a617c3e9d0a0d0f6b1c2e3f010000"),
        // Messages without a transaction: kind, count, a message with only the payload "b", and the message from above.
        (Item::Plain(vec![Message::new("b"), message]), concat!("04", "02", "00000162", "01016b01016801760162")),
        // Kind, and the epoch 300.
        (Item::Fence(Epoch::new(300)), "05ac02"),
        (
            Item::Snapshot(state),
            // Kind, one transaction (id, epoch, first frame 300, `Prepared` item at `Some((301, 0))`), the fence at
            // epoch 3, the deletion before position 7, and no consumer progress.
            concat!("06", "01", "0190f2c47a617c3e9d0a0d0f6b1c2e3f", "02", "ac02", "01ad0200", "03", "07", "00"),
        ),
        // A consumer has read up to position 300, and a consumer is unregistered.
        (Item::Progress(Position::new(300)), "07ac02"),
        (Item::Unregister, "08"),
    ]
}

#[test]
fn each_item_encodes_to_its_golden_bytes_and_round_trips() {
    for (item, golden) in golden_items() {
        let encoded = item.encode();
        assert_eq!(hex(&encoded.0), golden, "{item:?}");
        // Decoding must return the same item, and leave no bytes over.
        let mut rest = &encoded.0[..];
        assert_eq!((Item::decode(&mut rest), rest), (Ok(item), &[][..]));
    }
}

#[test]
fn frame_encodes_to_its_golden_bytes_and_round_trips() {
    let frame = Frame {
        id: frame_id(258),
        after: Some(Position::new(78)),
        previous_snapshot: Some(Position::new(77)),
        items: golden_items().into_iter().map(|(item, _)| item).collect(),
    };
    let bytes = frame.encode();
    let golden: String = golden_items().into_iter().map(|(_, golden)| golden).collect();
    // The version (1 byte), the writer's id (16), and 8 bytes each for the counter (258), the position of the writer's
    // previous frame (`after`, 78) and that of its newest snapshot (`previous_snapshot`, 77). Last is the item count
    // (9), in 4.
    let header = "010102030405060708090a0b0c0d0e0f100000000000000102000000000000004e000000000000004d00000009";
    let text = hex(&bytes);
    // The frame is the header, the items, and 4 bytes (8 hex digits) with the CRC-32 of all that precedes them.
    assert_eq!(text[..text.len() - 8], format!("{header}{golden}"));
    assert_eq!(text[text.len() - 8..], hex(&crc32fast::hash(&bytes[..bytes.len() - 4]).to_be_bytes()));
    assert_eq!(Frame::decode(&bytes), Ok(frame));
}

#[test]
fn truncated_corrupted_or_newer_frame_is_rejected() {
    // Take the smallest frame, whose only item is one byte long. Every truncation and every changed byte must fail.
    let frame = Frame { id: frame_id(1), after: None, previous_snapshot: None, items: vec![Item::Unregister] };
    let bytes = frame.encode();
    for length in 0..bytes.len() {
        assert!(Frame::decode(&bytes[..length]).is_err(), "{length}");
    }
    for offset in 0..bytes.len() {
        let mut changed = bytes.to_vec();
        changed[offset] ^= 1;
        assert!(Frame::decode(&changed).is_err(), "{offset}");
    }
    // Sets one byte and recomputes the checksum, so that decoding reaches that byte. Byte 0 is the version, 44 is the
    // low byte of the item count, and 45 is the item's kind.
    let error_with_byte = |offset: usize, byte: u8| {
        let mut changed = bytes[..bytes.len() - 4].to_vec();
        changed[offset] = byte;
        let checksum = crc32fast::hash(&changed).to_be_bytes();
        changed.extend(checksum);
        Frame::decode(&changed).unwrap_err().to_string()
    };
    assert_eq!(error_with_byte(0, 2), "version 2 is not supported; upgrade Ratified");
    assert_eq!(error_with_byte(45, 9), "items of kind 9 are not supported; upgrade Ratified");
    // The frame has one item, so a count of 0 leaves that item's byte over, and a count of 2 runs out of bytes.
    assert_eq!(error_with_byte(44, 0), "1 bytes remain after 0 items");
    assert_eq!(error_with_byte(44, 2), "it is truncated");
}

#[test]
fn prepare_record_with_non_ascending_frames_is_invalid() {
    // A prepare record lists its transaction's frames as distances, so `[4, 5]` means positions 4 and 9. The record's
    // own position, 10, is added last. The positions must strictly ascend.
    let decode = |frames| Prepared { txn_id: txn_id(), chunks: 1, messages: 1, frames }.frames(Position::new(10));
    let positions = |numbers: &[u64]| Some(numbers.iter().copied().map(Position::new).collect::<Vec<_>>());
    assert_eq!((decode(vec![]), decode(vec![4, 5])), (positions(&[10]), positions(&[4, 9, 10])));
    // These are invalid: a frame at the record's own position (4 + 6), a repeated frame, and an overflow.
    assert_eq!((decode(vec![4, 6]), decode(vec![4, 0]), decode(vec![4, u64::MAX])), (None, None, None));
}
