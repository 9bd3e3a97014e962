//! Fuzzes the sink state that an engine such as Flink stores in its checkpoints. A snapshot is a list of elements,
//! which name the sink's prepared transactions.

use ratified_runtime::{Snapshot, SnapshotElement};

/// Decodes the input as a snapshot, and as one element. The element gets a valid checksum appended, because almost
/// every mutation would otherwise fail at the checksum.
pub fn snapshot(data: &[u8]) {
    if let Ok(decoded) = Snapshot::from_bytes(data) {
        assert_eq!(data.first(), Some(&1), "a snapshot of an unknown version was accepted");
        assert_eq!(Snapshot::from_bytes(&decoded.to_bytes()).expect("an encoded value decodes"), decoded);
    }
    let element = [data, &crc32fast::hash(data).to_le_bytes()].concat();
    if let Ok(decoded) = SnapshotElement::from_bytes(&element) {
        let encoded = decoded.to_bytes();
        assert_eq!(SnapshotElement::from_bytes(&encoded).expect("an encoded value decodes"), decoded);
        // An element of version 1 is encoded as version 2, so only its bytes may differ.
        assert!(data.first() == Some(&1) || encoded == element, "the element has two encodings");
    }
}

/// Returns an element without its checksum, a snapshot of that element, and an empty snapshot.
pub fn snapshot_seeds() -> Vec<Vec<u8>> {
    let mut element = vec![1];
    element.extend([9; 16]);
    element.extend([3, 0, 0, 0, 0, 0, 0, 0]);
    element.extend(b"\x05\0\0\0job.0\x02\0\0\0");
    element.extend([1, 2, 3, 4, 5, 6, 0x70, 8, 0x90, 10, 11, 12, 13, 14, 15, 1]);
    element.extend(b"\x07\0\0\0\0\0\0\0\x2a\0\0\0\0\0\0\0\x03\0\0\0\"h\"");
    let with_checksum = [&element[..], &crc32fast::hash(&element).to_le_bytes()].concat();
    let decoded = SnapshotElement::from_bytes(&with_checksum).expect("a valid element");
    vec![element, Snapshot::from_elements([decoded]).to_bytes(), Snapshot::default().to_bytes()]
}
