//! Fuzzes the file format of the coordinator's local log. A log segment is a header block followed by batches of
//! changes, and each has a checksum that depends on the store's key.

use ratified_coordinator::spi::store::{
    Batch, Change,
    log::{
        BatchPosition, Chain, HEADER_BLOCK, Key, Kind, SECTOR, SegmentHeader, decode_header, encode_batch, encode_end,
        encode_header, encoded_bytes, read_batch,
    },
};
use uuid::Uuid;

const KEY: Key = Key::new([9; 16]);
const CLUSTER: Uuid = Uuid::from_bytes([7; 16]);

/// Decodes the input as a segment's header block, and as a batch.
pub fn log(data: &[u8]) {
    if let Ok(header) = decode_header(&KEY, CLUSTER, data) {
        let encoded = encode_header(&KEY, &header);
        assert_eq!(encoded.len(), HEADER_BLOCK);
        assert_eq!(encoded[..72], data[..72], "the header has two encodings");
    }
    let Some(decoded) = read_batch(&KEY, data) else { return };
    assert_eq!(decoded.bytes % SECTOR, 0);
    let to_change =
        |(key, value): (&[u8], Option<&[u8]>)| Change { key: key.to_vec(), value: value.map(<[u8]>::to_vec) };
    let changes: Vec<_> = decoded.changes().map(to_change).collect();
    let batch = Batch { number: decoded.number, changes, rewritten_since: None };
    let place = BatchPosition { number: decoded.number, oldest: decoded.oldest, before: Chain::default() };
    let mut encoded = Vec::new();
    match decoded.kind {
        Kind::Changes => drop(encode_batch(&KEY, &place, &batch.changes, &mut encoded)),
        Kind::EndOfSegment => encode_end(&KEY, &place, &mut encoded),
    }
    assert_eq!(encoded_bytes(&batch), decoded.bytes);
    assert_eq!(
        read_batch(&KEY, &encoded).map(|reread| reread.check),
        Some(decoded.check),
        "the batch has two checksums"
    );
    assert_eq!(read_batch(&Key::new([8; 16]), data), None, "another store's batch was accepted");
}

/// Returns a header block, a batch, and the marker that ends a segment.
pub fn log_seeds() -> Vec<Vec<u8>> {
    let header = SegmentHeader { cluster_id: CLUSTER, first: 17, bytes: 65_536, chain: Chain::new([3; 16]) };
    let place = BatchPosition { number: 17, oldest: 1, before: Chain::new([5; 16]) };
    let changes = [
        Change { key: b"key".to_vec(), value: Some(b"value".to_vec()) },
        Change { key: b"gone".to_vec(), value: None },
    ];
    let mut batch = Vec::new();
    let mut end = Vec::new();
    encode_batch(&KEY, &place, &changes, &mut batch);
    encode_end(&KEY, &place, &mut end);
    vec![encode_header(&KEY, &header), batch, end]
}
