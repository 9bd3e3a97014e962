//! Fuzzes the decoder of the keys and values in the coordinator's store. The first byte of a key is the kind of record,
//! and the first byte of a value is its format version.

use bytes::Bytes;
use ratified_coordinator::spi::store::codec::{Entry, Meta, decode, encode_meta, encode_write};
use ratified_core::{
    CheckBackRecord, ClientRecord, DecisionRecord, LastCommittedRecord, Origin, OutcomeRecord, ParticipantEntry,
    ParticipantRecord, Record, TransactionRecord, Uptime, Write,
};
use ratified_protocol::{
    CheckpointId, ClientName, EndReason, Epoch, Incarnation, LoadNonce, Outcome, ParticipantName, TimeoutMs, TxnId,
    TxnState, WallTime,
};
use uuid::Uuid;

// The first byte of the key of each record that has more than one format version.
const CLIENT_KEY_PREFIX: u8 = 2;
const OUTCOME_KEY_PREFIX: u8 = 4;
const TRANSACTION_KEY_PREFIX: u8 = 5;

/// Decodes one entry. The input is a length byte, a key of that length, and then the value.
pub fn store_entry(data: &[u8]) {
    let Some((length, rest)) = data.split_first() else { return };
    let Some((key, value)) = rest.split_at_checked(usize::from(*length)) else { return };
    let Ok(entry) = decode(key, value) else { return };
    // The versions in docs/reference/stored-formats.md.
    let newest_version = match key.first() {
        Some(&CLIENT_KEY_PREFIX) => 5,
        Some(&(TRANSACTION_KEY_PREFIX | OUTCOME_KEY_PREFIX)) => 2,
        _ => 1,
    };
    assert!(
        value.first().is_some_and(|version| (1..=newest_version).contains(version)),
        "an unknown version was accepted"
    );
    assert!(matches!(key.first(), Some(1..=8)), "a key of an unknown kind was accepted");
    let (encoded_key, encoded_value) = encode(&entry);
    assert_eq!(encoded_key, key, "the record has two keys");
    assert_eq!(decode(&encoded_key, &encoded_value).expect("an encoded value decodes"), entry);
}

/// Returns the entry's key and value.
fn encode(entry: &Entry) -> (Vec<u8>, Vec<u8>) {
    let change = match entry {
        Entry::Meta(meta) => encode_meta(meta),
        Entry::Record(record) => encode_write(&Write::Put(record.clone())),
    };
    let change = change.expect("a decoded value encodes");
    (change.key, change.value.expect("a value"))
}

fn id() -> TxnId {
    TxnId::from_bytes([1, 2, 3, 4, 5, 6, 0x70, 8, 0x90, 10, 11, 12, 13, 14, 15, 16]).expect("a UUIDv7")
}

fn records() -> Vec<Record> {
    let client: ClientName = "orders-job.sink.3".parse().expect("a name");
    let participant: ParticipantName = "p".parse().expect("a name");
    let last = LastCommittedRecord {
        txn_id: id(),
        checkpoint_id: Some(CheckpointId::new(300)),
        end_time: WallTime::from_unix_millis(1_700_000_000_000),
        end_reason: EndReason::Client,
    };
    let client_record = ClientRecord {
        epoch: Epoch::new(7),
        incarnations: vec![Incarnation::new(Uuid::from_bytes([5; 16])); 2],
        owner: Some("host:1".to_owned().try_into().expect("a short text")),
        previous_owner: None,
        evicted_through: None,
        newest_txn_id: Some(id()),
        last_committed: Some(last),
        forgotten: false,
        generation: None,
        opened_by: None,
        origin: Origin::Opened,
        written: Uptime::from_millis(70_000),
    };
    let txn_record = TransactionRecord {
        state: TxnState::Committing,
        epoch: Epoch::new(7),
        timeout_ms: TimeoutMs::DEFAULT,
        prepared_timeout_ms: None,
        require_prepare: true,
        checkpoint_id: Some(CheckpointId::new(42)),
        labels: Default::default(),
        participants: vec![ParticipantEntry { name: participant.clone(), at_begin: true, retired: false }],
        begin_time: WallTime::from_unix_millis(1),
        prepare_time: Some(WallTime::from_unix_millis(2)),
        begun: Uptime::from_millis(3),
        prepared: Some(Uptime::from_millis(4)),
        decision: Some(DecisionRecord { reason: EndReason::Operator, number: 9 }),
        check_back: None,
    };
    let outcome = OutcomeRecord {
        outcome: Outcome::Aborted,
        end_reason: EndReason::Timeout,
        checkpoint_id: None,
        end_time: WallTime::from_unix_millis(5),
        ended: Uptime::from_millis(6),
        termination: 200,
    };
    let participant_record =
        ParticipantRecord { retired: true, reason: Some("gone".to_owned().try_into().expect("a short text")) };
    let mut records = vec![
        Record::Client(client.clone(), client_record),
        Record::Transaction(client.clone(), id(), txn_record),
        Record::Outcome(client.clone(), id(), outcome),
        Record::Payload(client.clone(), id(), Bytes::from_static(b"handle")),
        Record::Ack(client, id(), participant.clone()),
        Record::Participant(participant, participant_record),
    ];
    records.extend(records.clone().into_iter().filter_map(with_check_back));
    records
}

/// Adds a check-back to a record that can have one. Such a record is stored in its newest version.
fn with_check_back(mut record: Record) -> Option<Record> {
    match &mut record {
        Record::Client(_, client) => client.last_committed.as_mut()?.end_reason = EndReason::CheckBack,
        Record::Outcome(_, _, outcome) => outcome.end_reason = EndReason::ChecksExhausted,
        Record::Transaction(_, _, txn) => {
            txn.check_back = Some(Box::new(CheckBackRecord {
                group: "g".parse().expect("a name"),
                after_ms: TimeoutMs::DEFAULT,
                every_ms: TimeoutMs::DEFAULT,
                max_checks: None,
                unknown_verdicts: 2,
            }));
        }
        _ => return None,
    }
    Some(record)
}

/// Returns one entry of each kind of record and metadata.
pub fn store_seeds() -> Vec<Vec<u8>> {
    let meta = [Meta::Format(1), Meta::ClusterId(Uuid::from_bytes([7; 16])), Meta::LoadCount(3), Meta::Batch(300)];
    let more_meta =
        [Meta::Uptime(Uptime::from_millis(9)), Meta::History(vec![(3, LoadNonce::new(Uuid::from_bytes([8; 16])))])];
    let entries = records().into_iter().map(Entry::Record).chain(meta.into_iter().chain(more_meta).map(Entry::Meta));
    let to_input = |entry: Entry| {
        let (key, value) = encode(&entry);
        [&[u8::try_from(key.len()).expect("a short key")][..], &key, &value].concat()
    };
    entries.map(to_input).collect()
}
