//! Fuzzes the readers of a job's commit payload: the bytes with its source position that a job stores with a commit.
//!
//! The runtime resumes from the payload, and the coordinator describes it to operators. A payload of version 2 belongs
//! to a direct commit, in which the sink's own commit decides the outcome, and it names that sink.

use ratified_protocol::{EndReason, LastCommitted, Payload, WallTime, deciding_sink, describe_position};
use ratified_runtime::spi::rules::Progress;

/// Checks that both readers agree on whether a sink decides the transaction. Otherwise the runtime would abort a direct
/// commit without checking its outcome in the sink.
pub fn payload(data: &[u8]) {
    let sink = deciding_sink(data);
    let described = describe_position(data);
    assert!(sink.is_none() || data.first() == Some(&2), "a payload of another version names a deciding sink");
    assert!(described.is_none_or(|text| text.len() < 300), "a described position is unbounded");
    let txn_id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().expect("an id");
    let mut last = LastCommitted::new(txn_id, WallTime::from_unix_millis(0), EndReason::Client);
    last.payload = Some(Payload::new(data.to_vec()));
    if Progress::resumed(Some(&last)).is_ok() {
        assert!(matches!(data[0], 1 | 2), "an unknown version is accepted");
        assert_eq!(sink.is_some(), data[0] == 2);
    }
}

/// Returns payloads of version 1 with and without a handle, and of version 2 with and without a lineage. A handle
/// identifies the sink's staged output, and a lineage names the commit's predecessors.
pub fn payload_seeds() -> Vec<Vec<u8>> {
    let sink = "table é".as_bytes();
    let handle = &b"\"h\""[..];
    let lineage = &br#"{"version":1}"#[..];
    let position = &b"\x02\x0f\x0a\x02at\x0e\x03\xac\x02\x0d\x04\x03\x10\x10"[..];
    let encode = |version: u8, kind: u8, parts: &[&[u8]]| {
        let mut payload = vec![version, kind, 0, 0, 0, 0];
        for part in parts {
            payload.extend(u32::try_from(part.len()).expect("a short part").to_le_bytes());
            payload.extend(*part);
        }
        assert_eq!(describe_position(&payload).as_deref(), Some("{at: [300, -2]}"), "the seed is valid");
        payload
    };
    vec![
        encode(1, 2, &[handle, position, lineage]),
        encode(1, 3, &[position]),
        encode(2, 2, &[sink, handle, position]),
        encode(2, 2, &[sink, handle, position, lineage]),
    ]
}
