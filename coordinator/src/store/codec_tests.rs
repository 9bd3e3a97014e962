//! Golden tests: they pin the stored bytes of every record in every version, and the errors for invalid ones.
//!
//! A key is a tag byte for the kind of record, then a name, and for some records a zero byte and a transaction id. A
//! value is a version byte, then the record's fields in postcard encoding:
//!
//! - An integer is a varint, so `ac02` is 300. An enum is the index of its variant.
//! - An `Option` is `00` for `None`, or `01` and the value.
//! - A string or list is its length and then its elements, so `026d65` is "me".
//!
//! Later versions append fields, so there is one sample for each version. `codec.rs` has the layouts. The samples'
//! values are arbitrary. Spaces in the hexadecimal strings are ignored.

use std::collections::BTreeMap;

use bytes::Bytes;
use ratified_core::{
    ActorRecord, AuditRecord, CheckBackRecord, ClientRecord, DecisionRecord, LastCommittedRecord, OutcomeRecord,
    ParticipantEntry, ParticipantRecord, SubjectRecord, TransactionRecord,
};
use ratified_protocol::{
    CheckBack, CheckpointId, EndReason, Epoch, Generation, Incarnation, Labels, OperatorActionKind, Outcome, ShortText,
    SubjectState, TimeoutMs, TxnState, WallTime,
};

use super::*;

/// The transaction id of all samples.
const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
/// Used wherever a sample needs another UUID.
const UUID: &str = "6ba7b810-9dad-41d1-80b4-00c04fd430c8";

fn client() -> ClientName {
    "c.1".parse().unwrap()
}

fn id() -> TxnId {
    ID.parse().unwrap()
}

fn short_text(text: &str) -> ShortText {
    text.to_owned().try_into().unwrap()
}

/// Returns a client (a named producer of transactions) that needs none of the fields of later versions.
fn client_record() -> Record {
    Record::Client(
        client(),
        ClientRecord {
            epoch: Epoch::new(300),
            incarnations: vec![Incarnation::new(UUID.parse().unwrap())],
            owner: Some(short_text("me")),
            previous_owner: None,
            evicted_through: Some(id()),
            newest_txn_id: None,
            last_committed: Some(LastCommittedRecord {
                txn_id: id(),
                checkpoint_id: Some(CheckpointId::new(7)),
                end_time: WallTime::from_unix_millis(1_517_363_399_650),
                end_reason: EndReason::PreparedTimeout,
            }),
            forgotten: true,
            written: Uptime::from_millis(129),
            generation: None,
            opened_by: None,
            origin: Origin::Opened,
        },
    )
}

fn transaction_record() -> Record {
    Record::Transaction(
        client(),
        id(),
        TransactionRecord {
            state: TxnState::Aborting,
            epoch: Epoch::new(2),
            timeout_ms: TimeoutMs::try_from(60_000).unwrap(),
            prepared_timeout_ms: Some(TimeoutMs::try_from(5).unwrap()),
            require_prepare: true,
            checkpoint_id: Some(CheckpointId::new(9)),
            labels: Labels::try_from(BTreeMap::from([("k".to_owned(), "v".to_owned())])).unwrap(),
            participants: vec![ParticipantEntry { name: "p".parse().unwrap(), at_begin: true, retired: false }],
            begin_time: WallTime::from_unix_millis(1000),
            prepare_time: Some(WallTime::from_unix_millis(2000)),
            begun: Uptime::from_millis(10),
            prepared: Some(Uptime::from_millis(20)),
            decision: Some(DecisionRecord { reason: EndReason::Fenced, number: 4 }),
            check_back: None,
        },
    )
}

/// Returns `transaction_record` with settings for *check-back*, in which the coordinator requests the outcome of a
/// prepared transaction from a group of producers.
fn transaction_record_with_check_back() -> Record {
    let Record::Transaction(client, id, record) = transaction_record() else { unreachable!() };
    let mut check_back = CheckBackRecord::new(&CheckBack::new("g".parse().unwrap()));
    check_back.max_checks = 300.try_into().ok();
    check_back.unknown_verdicts = 2;
    let decision = Some(DecisionRecord { reason: EndReason::ChecksExhausted, number: 4 });
    Record::Transaction(client, id, TransactionRecord { decision, check_back: Some(Box::new(check_back)), ..record })
}

/// Returns `outcome_record` as decided by a check-back.
fn outcome_record_by_check_back() -> Record {
    let Record::Outcome(client, id, record) = outcome_record() else { unreachable!() };
    Record::Outcome(client, id, OutcomeRecord { end_reason: EndReason::ChecksExhausted, ..record })
}

/// Returns `client_record` with a last commit that a check-back decided.
fn client_record_by_check_back() -> Record {
    let Record::Client(name, record) = client_record() else { unreachable!() };
    let last_committed =
        record.last_committed.map(|last| LastCommittedRecord { end_reason: EndReason::CheckBack, ..last });
    Record::Client(name, ClientRecord { last_committed, ..record })
}

fn outcome_record() -> Record {
    Record::Outcome(
        client(),
        id(),
        OutcomeRecord {
            outcome: Outcome::Aborted,
            end_reason: EndReason::Timeout,
            checkpoint_id: None,
            end_time: WallTime::from_unix_millis(3000),
            ended: Uptime::from_millis(30),
            // The sequence number among the store's finished transactions.
            termination: 5,
        },
    )
}

/// Returns `client_record` with an `origin` (whether it was restored from a backup) and a `generation` (the job's own
/// fencing token).
fn client_record_with_origin(origin: Origin, generation: Option<u64>) -> Record {
    let Record::Client(name, record) = client_record() else { unreachable!() };
    Record::Client(name, ClientRecord { generation: generation.map(Generation::new), origin, ..record })
}

/// Returns `client_record` with the caller that opened it, and the given generation.
fn client_record_with_opened_by(generation: Option<u64>) -> Record {
    let Record::Client(name, record) = client_record() else { unreachable!() };
    let generation = generation.map(Generation::new);
    Record::Client(name, ClientRecord { generation, opened_by: Some(short_text("job@::1")), ..record })
}

/// Returns the record of an operator's abort of a prepared transaction.
fn audit_record() -> Record {
    let record = AuditRecord {
        time: WallTime::from_unix_millis(3000),
        at: Uptime::from_millis(30),
        action: OperatorActionKind::Resolve,
        subject: SubjectRecord::Transaction(client(), id()),
        by: ActorRecord {
            name: Some(short_text("ops")),
            actor: Some(short_text("mk")),
            address: Some(short_text("::1")),
            trace: None,
        },
        reason: Some(short_text("gone")),
        before: SubjectState::Prepared,
        after: SubjectState::Aborting,
        affected: 1,
    };
    Record::Audit(300, record)
}

/// Returns every kind of record in every version, with its key and value in hexadecimal. These bytes must never change:
/// a different encoding needs a new version.
fn golden_records() -> Vec<(Record, &'static str, &'static str)> {
    // In a key, `632e31` is the client's name, "c.1". The value of every client sample has these fields after its
    // version byte:
    //
    //   ac02                          epoch 300
    //   01 10 <UUID>                  incarnations: one, of 16 bytes
    //   01 026d65, 00                 owner "me", no previous owner
    //   01 <ID>, 00                   evicted_through, no newest_txn_id
    //   01 <ID> 0107 e297a0cf942c 04  last_committed: id, checkpoint 7, end time, reason `PreparedTimeout`
    //   01, 8101                      forgotten, written at 129 ms
    let participant = ParticipantRecord { retired: true, reason: Some(short_text("gone")) };
    vec![
        // Version 2 appends generation 300 (`ac02`).
        (
            client_record_with_origin(Origin::Opened, Some(300)),
            "02632e31",
            "02ac0201106ba7b8109dad41d180b400c04fd430c801026d6500010190f2c47a617c3e9d0a0d0f6b1c2e3f00010190f2c47a617c3e\
             9d0a0d0f6b1c2e3f0107e297a0cf942c04018101ac02",
        ),
        // Version 3 appends no generation (`00`) and the opener "job@::1".
        (
            client_record_with_opened_by(None),
            "02632e31",
            "03ac0201106ba7b8109dad41d180b400c04fd430c801026d6500010190f2c47a617c3e9d0a0d0f6b1c2e3f00010190f2c47a617c3e\
             9d0a0d0f6b1c2e3f0107e297a0cf942c04018101 00 076a6f62403a3a31",
        ),
        // Version 3 with generation 300 (`01ac02`).
        (
            client_record_with_opened_by(Some(300)),
            "02632e31",
            "03ac0201106ba7b8109dad41d180b400c04fd430c801026d6500010190f2c47a617c3e9d0a0d0f6b1c2e3f00010190f2c47a617c3e\
             9d0a0d0f6b1c2e3f0107e297a0cf942c04018101 01ac02 076a6f62403a3a31",
        ),
        // The key has the number 300, big-endian. The value's groups are: version, time, uptime and action; subject;
        // name "ops"; actor "mk"; address "::1"; no trace; reason "gone"; states before and after, and the affected
        // count.
        (
            audit_record(),
            "08000000000000012c",
            "01b8171e00 0003632e310190f2c47a617c3e9d0a0d0f6b1c2e3f 01036f7073 01026d6b 01033a3a31 00 0104676f6e65 \
             010401",
        ),
        // Version 1 appends nothing.
        (
            client_record(),
            "02632e31",
            "01ac0201106ba7b8109dad41d180b400c04fd430c801026d6500010190f2c47a617c3e9d0a0d0f6b1c2e3f00010190f2c47a617c3e\
             9d0a0d0f6b1c2e3f0107e297a0cf942c04018101",
        ),
        // Version 4 appends no generation, no opener and the origin `Restored` (`00 00 01`).
        (
            client_record_with_origin(Origin::Restored, None),
            "02632e31",
            "04ac0201106ba7b8109dad41d180b400c04fd430c801026d6500010190f2c47a617c3e9d0a0d0f6b1c2e3f00010190f2c47a617c3e\
             9d0a0d0f6b1c2e3f0107e297a0cf942c04018101000001",
        ),
        // Version 4 with generation 300, no opener and the origin `Accepted` (`01ac02 00 02`).
        (
            client_record_with_origin(Origin::Accepted, Some(300)),
            "02632e31",
            "04ac0201106ba7b8109dad41d180b400c04fd430c801026d6500010190f2c47a617c3e9d0a0d0f6b1c2e3f00010190f2c47a617c3e\
             9d0a0d0f6b1c2e3f0107e297a0cf942c0401810101ac020002",
        ),
        // Version 5: the last commit's reason is `CheckBack` (`05`). The fields of version 4 follow (`00 00 00`).
        (
            client_record_by_check_back(),
            "02632e31",
            "05ac0201106ba7b8109dad41d180b400c04fd430c801026d6500010190f2c47a617c3e9d0a0d0f6b1c2e3f00010190f2c47a617c3e\
             9d0a0d0f6b1c2e3f0107e297a0cf942c05018101000000",
        ),
        // Version 1, retired, and the reason "gone".
        (Record::Participant("p".parse().unwrap(), participant), "0370", "01010104676f6e65"),
        // Version `01`, `Aborted` `01`, `Timeout` `01`, no checkpoint `00`, end time `b817`, uptime `1e`, termination
        // `05`.
        (outcome_record(), "04632e31000190f2c47a617c3e9d0a0d0f6b1c2e3f", "01010100b8171e05"),
        // The same with version `02` and the reason `ChecksExhausted` (`06`).
        (outcome_record_by_check_back(), "04632e31000190f2c47a617c3e9d0a0d0f6b1c2e3f", "02010600b8171e05"),
        // Version `01`, `Aborting` `04`, epoch `02`, timeouts `e0d403` and `0105`, require_prepare `01`, checkpoint
        // `0109`, labels `01 016b 0176`, participants `01 0170 01 00`, wall times `e807` and `01d00f`, uptimes `0a` and
        // `0114`, and the decision `01 02 04`.
        (
            transaction_record(),
            "05632e31000190f2c47a617c3e9d0a0d0f6b1c2e3f",
            "010402e0d403010501010901016b017601017001 00e80701d00f0a01140102 04",
        ),
        // Version 2 appends group "g" `0167`, the default delays of 6 s `f02e` and 30 s `b0ea01`, max_checks `01ac02`
        // and unknown_answers `02`. The decision's reason is now `06`.
        (
            transaction_record_with_check_back(),
            "05632e31000190f2c47a617c3e9d0a0d0f6b1c2e3f",
            "020402e0d403010501010901016b017601017001 00e80701d00f0a01140106 04 0167f02eb0ea0101ac0202",
        ),
        // The key ends with the participant "p:2". The value is only its version byte.
        (Record::Ack(client(), id(), "p:2".parse().unwrap()), "06632e31000190f2c47a617c3e9d0a0d0f6b1c2e3f703a32", "01"),
        // The payload follows the version byte as it is, without a length.
        (
            Record::Payload(client(), id(), Bytes::from_static(b"\x00\xff")),
            "07632e31000190f2c47a617c3e9d0a0d0f6b1c2e3f",
            "0100ff",
        ),
    ]
}

/// Returns the key and the value in hexadecimal.
fn to_hex(change: &Change) -> (String, String) {
    (hex::encode(&change.key), hex::encode(change.value.as_deref().unwrap_or_default()))
}

#[test]
fn every_record_version_keeps_its_stored_bytes() {
    for (record, key, value) in golden_records() {
        let change = encode_write(&Write::Put(record.clone())).unwrap();
        assert_eq!(to_hex(&change), (key.to_owned(), value.replace(' ', "")), "{record:?}");
        let decoded = decode(&change.key, change.value.as_deref().unwrap()).unwrap();
        assert_eq!(decoded, Entry::Record(record.clone()));
        let delete = encode_write(&Write::Delete(record.key())).unwrap();
        assert_eq!(delete, Change { key: change.key, value: None });
    }
}

#[test]
fn every_meta_record_keeps_its_stored_bytes() {
    // A key is the tag `01` and the record's name in ASCII, such as "format". A value starts with the version `01`.
    for (meta, key, value) in [
        (Meta::Format(1), "01666f726d6174", "0101"),
        (Meta::ClusterId(UUID.parse().unwrap()), "01636c75737465724964", "016ba7b8109dad41d180b400c04fd430c8"),
        (Meta::LoadCount(2), "016c6f616473", "0102"),
        (Meta::Batch(300), "016261746368", "01ac02"),
        (Meta::Uptime(Uptime::from_millis(128)), "01757074696d65", "018001"),
        // Two entries (`02`), each a number and a 16-byte nonce.
        (
            Meta::History(vec![(2, LoadNonce::new(UUID.parse().unwrap())), (300, LoadNonce::new(Uuid::nil()))]),
            "01686973746f7279",
            "0102026ba7b8109dad41d180b400c04fd430c8ac0200000000000000000000000000000000",
        ),
        // One store (`01`) as the 38 (`26`) characters "<UUID>.3", and then `01` and the transaction id.
        (
            Meta::Lineage(Lineage::new(vec![StoreId::new(UUID.parse().unwrap(), 3)], Some(id()))),
            "016c696e65616765",
            "01012636626137623831302d396461642d343164312d383062342d3030633034666434333063382e33010190f2c47a617c3e9d0a0d\
             0f6b1c2e3f",
        ),
    ] {
        let change = encode_meta(&meta).unwrap();
        assert_eq!(to_hex(&change), (key.to_owned(), value.to_owned()), "{meta:?}");
        assert_eq!(decode(&change.key, change.value.as_deref().unwrap()).unwrap(), Entry::Meta(meta));
    }
}

#[test]
fn consecutive_records_of_a_client_share_one_allocation_of_its_name() {
    let mut decoder = Decoder::default();
    let mut decode_name = |text: &str| {
        let key = Key::Outcome(
            text.parse().unwrap(),
            TxnId::from_bytes(*b"\x01\x90\xf2\xc4\x7a\x61\x7c\x3e\x9d\x0a\x0d\x0f\x6b\x1c\x2e\x00").unwrap(),
        );
        let Ok((client, _)) = decoder.parse_client_and_id(&[], &encode_key(&key)[1..]) else {
            panic!("cannot decode the key of client {text}")
        };
        assert_eq!(client.as_str(), text);
        client
    };
    let [first, second, other] = ["orders.1", "orders.1", "orders.10"].map(&mut decode_name);
    assert!(std::ptr::eq(first.as_str(), second.as_str()));
    assert!(!std::ptr::eq(first.as_str(), other.as_str()));
}

#[test]
fn meta_records_sort_before_all_others() {
    let meta = encode_meta(&Meta::Uptime(Uptime::default())).unwrap().key;
    for (record, ..) in golden_records() {
        assert!(meta < encode_key(&record.key()), "{record:?}");
    }
}

#[test]
fn invalid_entries_are_rejected_with_their_key_and_the_problem() {
    let transaction_key = encode_key(&Key::Transaction(client(), id()));
    let ack_key = encode_key(&Key::Ack(client(), id(), "p".parse().unwrap()));
    // Each row has a key, a value and the start of the expected problem. A key's first byte is its tag: 1 for meta, 2
    // for a client, 3 for a participant, 5 for a transaction and 8 for audit. A value's first byte is its version. A
    // message that ends with a colon continues with postcard's own error about a truncated record.
    for (key, value, message) in [
        (vec![], vec![1], "key (empty): the key is empty"),
        (vec![99, 1], vec![1], "key 0x6301: unknown tag 99"),
        (vec![2], vec![1], "client : the name must be"),
        (b"\x01other".to_vec(), vec![1], "meta other: unknown meta record"),
        (b"\x02c".to_vec(), vec![], "client c: the value is empty"),
        (
            b"\x02c".to_vec(),
            vec![6, 0],
            "client c: unknown version 6 of this record; if a newer release wrote it, upgrade ratifyd",
        ),
        (b"\x08short".to_vec(), vec![1], "audit 0x73686f7274: the audit number must have eight bytes"),
        (b"\x02c".to_vec(), vec![2, 0], "client c: "),
        (b"\x03p".to_vec(), vec![2, 0], "participant p: unknown version 2 of this record"),
        (b"\x02c".to_vec(), vec![1, 0], "client c: "),
        (b"\x01loads".to_vec(), vec![1, 5, 5], "meta loads: 1 bytes too many"),
        (b"\x05c\x00short".to_vec(), vec![1], "transaction c 0x0073686f7274: the id is short"),
        (b"\x05c".to_vec(), vec![1], "transaction c: the name has no terminator"),
        ([transaction_key.as_slice(), b"x"].concat(), vec![1], &format!("transaction c.1 {ID} x: the key has extra")),
        (ack_key, vec![1, 1], &format!("ack c.1 {ID} p: an acknowledgement must have an empty value")),
        (transaction_key, vec![1], &format!("transaction c.1 {ID}: ")),
    ] {
        let error = decode(&key, &value).unwrap_err().to_string();
        let expected = format!("damaged or unknown data at {message}");
        assert!(error.starts_with(&expected), "{key:?} {value:?}: {error}");
    }
}

/// In etcd, a client's record and its outcomes share one value, the client's *cell*. Its other records are stored
/// separately under its name. The remaining records belong to the partition as a whole.
#[test]
fn records_are_placed_by_client_and_outcomes_share_the_clients_cell() {
    let describe_placement = |key: &[u8]| match LAYOUT.placement(key) {
        Placement::Cell(name) => format!("cell {}", String::from_utf8_lossy(name)),
        Placement::Client(name) => format!("client {}", String::from_utf8_lossy(name)),
        Placement::Partition => "partition".to_owned(),
    };
    let placement_of = |key: &Key| describe_placement(&encode_key(key));
    assert_eq!(placement_of(&Key::Client(client())), "cell c.1");
    assert_eq!(placement_of(&Key::Outcome(client(), id())), "cell c.1");
    assert_eq!(placement_of(&Key::Transaction(client(), id())), "client c.1");
    assert_eq!(placement_of(&Key::Payload(client(), id())), "client c.1");
    assert_eq!(placement_of(&Key::Ack(client(), id(), "p".parse().unwrap())), "client c.1");
    assert_eq!(placement_of(&Key::Participant("p".parse().unwrap())), "partition");
    assert_eq!(describe_placement(&encode_meta(&Meta::LoadCount(1)).unwrap().key), "partition");
}
