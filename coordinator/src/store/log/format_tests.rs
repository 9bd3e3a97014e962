//! Pins the bytes of the log's segment headers and batches (atomic writes), and checks that altered bytes are rejected.
//!
//! Numbers are little-endian. The *check* is a keyed hash of a header's or batch's own bytes, and the *chain* is a
//! running hash of all batches so far. `format.rs` describes the layout.

use super::*;

const KEY: Key = Key::new([9; 16]);

fn changes() -> Vec<Change> {
    vec![
        Change { key: b"a".to_vec(), value: Some(b"one".to_vec()) },
        Change { key: b"gone".to_vec(), value: None },
        Change { key: b"empty".to_vec(), value: Some(Vec::new()) },
    ]
}

/// Returns an arbitrary position: the batch's number, the oldest batch that is still needed, and the chain before it.
fn position() -> BatchPosition {
    BatchPosition { number: 0x0102, oldest: 0x0100, before: Chain::new([5; 16]) }
}

fn encoded_batch() -> Vec<u8> {
    // The encoder must discard the buffer's previous contents.
    let mut out = vec![1, 2, 3];
    encode_batch(&KEY, &position(), &changes(), &mut out);
    out
}

#[test]
fn the_header_block_of_version_1_has_these_bytes() {
    let header =
        SegmentHeader { cluster_id: Uuid::from_bytes([7; 16]), first: 17, bytes: 65_536, chain: Chain::new([3; 16]) };
    let block = encode_header(&KEY, &header);
    let expected = concat!(
        // Magic number "RSEG", and version 1.
        "52534547",
        "01000000",
        // The store's UUID.
        "07070707070707070707070707070707",
        // First batch 17, and a size of 65,536 bytes.
        "1100000000000000",
        "0000010000000000",
        // The chain before the first batch, and the check.
        "03030303030303030303030303030303",
        "fb85cab19d3661b03e38c5c38e2c7960",
    );
    assert_eq!(hex::encode(&block[..72]), expected);
    assert_eq!(block.len(), 4096);
    assert!(block[72..].iter().all(|byte| *byte == 0));
    assert_eq!(decode_header(&KEY, header.cluster_id, &block), Ok(header));
}

#[test]
fn a_batch_of_version_1_has_these_bytes() {
    let batch = encoded_batch();
    let expected = concat!(
        // Magic number "RBAT", version 1, and kind 0 (changes).
        "52424154",
        "0100",
        "0000",
        // Length 109, batch number 0x0102, and oldest needed batch 0x0100.
        "6d00000000000000",
        "0201000000000000",
        "0001000000000000",
        // Three changes, and four reserved bytes.
        "03000000",
        "00000000",
        // The check and the chain.
        "70b7015d0b3ae9e2762c3747b2ecc30b",
        "83bf8ca2da6928c9676fc41c913c06ee",
        // Each change has the key's length, the value's length, the key and the value. `ffffffff` marks a deletion.
        "0100000003000000616f6e65",
        "04000000ffffffff676f6e65",
        "0500000000000000656d707479",
    );
    assert_eq!(hex::encode(&batch[..109]), expected);
    assert_eq!(batch.len(), 512);
    assert!(batch[109..].iter().all(|byte| *byte == 0));
    let written = Batch { number: 0x0102, changes: changes(), rewritten_since: None };
    assert_eq!(encoded_bytes(&written), 512);
}

#[test]
fn the_end_of_a_segment_of_version_1_has_these_bytes() {
    let mut out = Vec::new();
    encode_end(&KEY, &position(), &mut out);
    let expected = concat!(
        // Magic number "RBAT", version 1, and kind 1 (end of segment).
        "52424154",
        "0100",
        "0100",
        // Length 72 (only the header), batch number 0x0102, and oldest needed batch 0x0100.
        "4800000000000000",
        "0201000000000000",
        "0001000000000000",
        // No changes, and four reserved bytes.
        "00000000",
        "00000000",
        // The check and the chain.
        "2c6891dbc2858466264d28f8c61f07ba",
        "ee5a88897a578896a0de85b6f5d928ee",
    );
    assert_eq!(hex::encode(&out[..72]), expected);
    let decoded = read_batch(&KEY, &out).unwrap();
    assert_eq!((decoded.kind, decoded.number, decoded.bytes), (Kind::EndOfSegment, 0x0102, 512));
}

#[test]
fn batch_round_trips() {
    let bytes = encoded_batch();
    let decoded = read_batch(&KEY, &bytes).unwrap();
    assert_eq!((decoded.kind, decoded.number, decoded.oldest, decoded.bytes), (Kind::Changes, 0x0102, 0x0100, 512));
    assert_eq!(KEY.chain(Chain::new([5; 16]), decoded.check), decoded.chain);
    let decoded_changes: Vec<_> =
        decoded.changes().map(|(key, value)| Change { key: key.to_vec(), value: value.map(<[u8]>::to_vec) }).collect();
    assert_eq!(decoded_changes, changes());
}

#[test]
fn batch_with_a_flipped_bit_or_another_key_is_not_read() {
    let bytes = encoded_batch();
    // Flip each bit of the batch's 109 bytes, except in bytes 56 to 72, the chain. `read_batch` cannot verify the
    // chain, because it depends on the previous batch. Recovery does that.
    for bit in (0..56 * 8).chain(72 * 8..109 * 8) {
        let mut corrupted = bytes.clone();
        corrupted[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(read_batch(&KEY, &corrupted), None, "bit {bit}");
    }
    assert_eq!(read_batch(&Key::new([8; 16]), &bytes), None);
    assert_eq!(read_batch(&KEY, &bytes[..108]), None);
    assert_eq!(read_batch(&KEY, &[]), None);
}

#[test]
fn invalid_header_block_is_rejected_with_the_reason() {
    let cluster_id = Uuid::from_bytes([7; 16]);
    let header = SegmentHeader { cluster_id, first: 17, bytes: 65_536, chain: Chain::default() };
    let block = encode_header(&KEY, &header);
    for bit in 0..72 * 8 {
        let mut corrupted = block.clone();
        corrupted[bit / 8] ^= 1 << (bit % 8);
        assert!(decode_header(&KEY, cluster_id, &corrupted).is_err(), "bit {bit}");
    }
    let other = Uuid::from_bytes([8; 16]);
    let foreign = decode_header(&KEY, other, &block).unwrap_err();
    assert_eq!(foreign.to_string(), "the segment belongs to store 07070707-0707-0707-0707-070707070707");
    let wrong_key = decode_header(&Key::new([1; 16]), cluster_id, &block).unwrap_err();
    assert_eq!(wrong_key.to_string(), "the segment header is corrupt");
    let mut newer = block.clone();
    // The version starts at offset 4.
    newer[4] = 2;
    let newer = decode_header(&KEY, cluster_id, &newer).unwrap_err();
    assert_eq!(newer.to_string(), "unknown segment version 2; upgrade ratifyd");
    assert_eq!(decode_header(&KEY, cluster_id, &block[..71]), Err(HeaderProblem::Damaged));
}
