//! Tests recovery, which rebuilds the state machine from stored records after a restart. Decided transactions resume,
//! timeouts start over, and inconsistent records make recovery fail.
//!
//! A `Driver` (`support/mod.rs`) runs the coordinator's state machine with a manual clock and a disk in memory.
//! `Driver::opened()` starts with one client, `c`, at epoch 1. A client is a named writer, like Kafka's transactional
//! id, and `begin("c", 1, ..)` begins its transaction 1. `call` runs a request and makes its changes durable.
//! `call_read_only` asserts that the request changes no stored data.
//!
//! A response's `summary()` has the HTTP status, any error code, the transaction's state, and what decided it. For
//! example, `200 COMMITTED CLIENT` is a commit that the client requested. The flag `preserved` means that the
//! transaction has finished, and only its outcome is retained.

use ratified_core::{
    ClientRecord, DecisionRecord, Key, LastCommittedRecord, Limits, Origin, OutcomeRecord, ParticipantEntry, Record,
    StateMachine, Sweep, TransactionRecord, Uptime, check_invariants,
};
use ratified_protocol::{EndReason, Epoch, Outcome, TimeoutMs, TxnState, WallTime};
use serde_json::{Value, json};

use crate::support::{
    Driver, abort, ack, batch, begin, client, commit, epoch, get, id, id_text, incarnation, list_outcomes, open,
    participant, poll_decisions, prepare, recover, retire, text,
};

/// Makes a `batch` request stop at its first failed operation.
const ORDERED: bool = true;

/// Builds client `c` with these transactions. An operator also retires a participant named `gone`, so that a
/// participant record and an audit record exist.
///
/// - 1 is COMMITTED, and 2 is ABORTED.
/// - 3 is PREPARED with a timeout of 500 ms, and 7 is OPEN with a timeout of 1000 ms.
/// - 6 is COMMITTING and waits for `p`. 5 was decided after it, is ABORTING, and waits for `p` and `q`.
fn with_every_state() -> Driver {
    let mut driver = Driver::opened();
    for n in [1, 2, 3] {
        driver.call(begin("c", n, &epoch(1)));
    }
    driver.call(commit("c", 1, &epoch(1)));
    driver.call(abort("c", 2, &epoch(1)));
    driver.call(prepare("c", 3, &json!({"epoch": 1, "payload": "eA==", "preparedTimeoutMs": 500})));
    for n in [5, 6, 7] {
        driver.call(begin("c", n, &json!({"epoch": 1, "timeoutMs": 1000, "participants": ["p", "q"]})));
    }
    driver.call(commit("c", 6, &json!({"epoch": 1, "checkpointId": 6, "payload": "eQ=="})));
    driver.call(abort("c", 5, &epoch(1)));
    driver.call(ack("c", 6, "q", Outcome::Committed));
    driver.call(retire("gone"));
    driver
}

#[test]
fn recovery_is_idempotent() {
    let mut driver = with_every_state();
    driver.seal();
    // Rebuild a state machine from the records, as the store's second start and at an uptime of 50 ms. `recover` also
    // returns the writes that recovery needs.
    let (once, first_writes) = recover(driver.limits, 2, 50, driver.machine.records()).unwrap();
    let (twice, second_writes) = recover(driver.limits, 2, 50, once.records()).unwrap();
    assert_eq!((first_writes, second_writes), (Vec::new(), Vec::new()), "recovery needs no writes");
    assert_eq!(once.records(), twice.records());
    assert_eq!(once.records(), driver.machine.records());
    assert_eq!((once.revision(), once.uptime()), (twice.revision(), Uptime::from_millis(50)));
}

#[test]
fn records_can_be_loaded_in_any_order() {
    let driver = with_every_state();
    let mut records = driver.machine.records();
    let expected = records.clone();
    records.reverse();
    assert_eq!(recover(driver.limits, 2, 0, records).unwrap().0.records(), expected);
}

#[test]
fn decided_transactions_finish_after_a_restart_without_their_client() {
    let mut driver = with_every_state();
    driver.restart();
    let response = driver.call_read_only(poll_decisions("p", None));
    assert_eq!(response.ids("decisions"), [6, 5], "decisions keep their order");
    assert_eq!(response.field_of_each("decisions", "outcome"), ["COMMITTED", "ABORTED"]);
    assert_eq!(response.body["decisions"][0]["payload"], "eQ==");
    assert_eq!(
        driver.call_read_only(poll_decisions("q", None)).ids("decisions"),
        [5],
        "the ack of transaction 6 survives"
    );
    assert_eq!(driver.call(ack("c", 6, "p", Outcome::Committed)).summary(), "200 COMMITTED CLIENT preserved");
    assert_eq!(driver.call_read_only(get("c", 6)).field("payload"), "eQ==");
}

#[test]
fn recovered_decision_counts_as_an_outcome_at_once() {
    let mut driver = with_every_state();
    driver.restart();
    let response = driver.call_read_only(list_outcomes("c"));
    assert_eq!(response.ids("outcomes"), [6, 5, 2, 1]);
    assert_eq!(response.field_of_each("outcomes", "outcome"), ["COMMITTED", "ABORTED", "ABORTED", "COMMITTED"]);
    assert_eq!(response.body["lastCommitted"]["checkpointId"], 6);
    assert_eq!(driver.call_read_only(abort("c", 6, &json!({}))).summary(), "409 OUTCOME_COMMITTED: COMMITTING CLIENT");
}

#[test]
fn restart_renews_the_timeouts_of_open_and_prepared_transactions() {
    let mut driver = with_every_state();
    driver.advance_time(400);
    // This write stores the uptime, from which the clock resumes.
    driver.call(begin("c", 9, &epoch(1)));
    driver.restart();
    assert_eq!(driver.now_ms, 400);
    assert_eq!(driver.call_read_only(get("c", 7)).field("deadlineInMs"), 1000);
    assert_eq!(driver.call_read_only(get("c", 3)).field("deadlineInMs"), 500);
    driver.now_ms = 899;
    // Run the periodic task that aborts timed-out transactions and ends timed-out long polls.
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.call_read_only(get("c", 3)).summary(), "200 PREPARED");
    driver.now_ms = 900;
    driver.sweep(Sweep::Timeouts);
    assert_eq!(driver.call_read_only(get("c", 3)).summary(), "200 ABORTED PREPARED_TIMEOUT preserved");
    driver.now_ms = 1400;
    assert_eq!(driver.call(get("c", 7)).summary(), "200 ABORTING TIMEOUT");
}

#[test]
fn prepared_transaction_without_a_timeout_survives_any_number_of_restarts() {
    let mut driver = Driver::opened();
    driver.call(begin("c", 1, &json!({"epoch": 1, "timeoutMs": 1})));
    driver.call(prepare("c", 1, &epoch(1)));
    for _ in 0..20 {
        driver.restart();
        driver.advance_time(1_000_000);
        driver.sweep(Sweep::Timeouts);
        assert_eq!(driver.call_read_only(get("c", 1)).field("deadlineInMs"), Value::Null);
    }
}

#[test]
fn sequence_numbers_and_epochs_continue_after_a_restart() {
    let mut driver = with_every_state();
    driver.restart();
    driver.call(begin("c", 8, &json!({"epoch": 1, "participants": ["p"]})));
    driver.call(commit("c", 8, &epoch(1)));
    assert_eq!(
        driver.call_read_only(poll_decisions("p", None)).ids("decisions"),
        [6, 5, 8],
        "the new decision comes last"
    );
    driver.call(begin("c", 4, &epoch(1)));
    driver.call(abort("c", 4, &epoch(1)));
    assert_eq!(
        driver.call_read_only(list_outcomes("c")).ids("outcomes"),
        [8, 6, 5, 4, 2, 1],
        "decisions that await acks come first, then the transaction that finished last"
    );
    // A second process (number 2, named `owner-2`) takes the client over. It gets epoch 2, which fences epoch 1.
    assert_eq!(driver.call(open("c", 2)).field("epoch"), 2);
}

/// The watermark (`evictedThrough`) is a client's greatest removed transaction id.
#[test]
fn recovery_trims_outcomes_to_a_lowered_limit_and_raises_the_watermark() {
    let mut driver = Driver::opened();
    let op = |op: &str, n: u64| json!({"op": op, "txnId": id_text(n), "epoch": 1});
    driver.call(batch("c", (1..=9).flat_map(|n| [op("begin", n), op("abort", n)]).collect(), ORDERED));
    driver.limits = Limits { persist_count: 2, max_outcomes_per_client: 3, ..driver.limits };
    driver.restart();
    let response = driver.call_read_only(list_outcomes("c"));
    assert_eq!((response.ids("outcomes"), response.field("evictedThrough")), (vec![9, 8, 7], json!(id_text(6))));
    assert_eq!(driver.machine.stats().evicted_by_limit, 6);
    assert_eq!(driver.synced.len(), 4, "only the client and three outcomes remain on disk");
}

#[test]
fn recovery_finishes_a_decided_transaction_that_awaits_no_ack() {
    let mut client_record = valid_client();
    client_record.last_committed = Some(last_commit(1));
    let txn_record = TransactionRecord { participants: Vec::new(), ..valid_txn(TxnState::Committing) };
    let records = [Record::Client(client("c"), client_record), Record::Transaction(client("c"), id(1), txn_record)];
    let (machine, writes) = recover(Limits::default(), 2, 5, records).unwrap();
    assert_eq!(
        writes.len(),
        3,
        "expected writes of the outcome and the client, and a delete of the transaction: {writes:?}"
    );
    let keys: Vec<_> = machine.records().iter().map(Record::key).collect();
    assert_eq!(keys, [Key::Client(client("c")), Key::Outcome(client("c"), id(1))]);
    check_invariants(&machine).unwrap();
}

#[test]
fn retries_reach_the_same_outcome_after_a_crash_at_any_stage() {
    // `submit` runs a request in memory, and `seal` gives it a write batch of its own, which is not yet durable. The
    // crash keeps only the first `surviving_batches` of the four.
    for surviving_batches in 0..=4 {
        let mut driver = Driver::opened();
        driver.submit(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
        driver.seal();
        driver.submit(prepare("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
        driver.seal();
        driver.submit(commit("c", 1, &json!({})));
        driver.seal();
        driver.submit(ack("c", 1, "p", Outcome::Committed));
        driver.seal();
        assert_eq!(driver.unsynced_batches(), 4);
        driver.crash(surviving_batches);
        let state_after_crash = [
            "404 TXN_NOT_FOUND",
            "200 OPEN",
            "200 PREPARED",
            "200 COMMITTING CLIENT",
            "200 COMMITTED CLIENT preserved",
        ];
        assert_eq!(driver.call_read_only(get("c", 1)).summary(), state_after_crash[surviving_batches]);
        // The caller does not know how far it got, so it sends all its requests again.
        driver.call(begin("c", 1, &json!({"epoch": 1, "participants": ["p"]})));
        driver.call(prepare("c", 1, &json!({"epoch": 1, "payload": "eA=="})));
        driver.call(commit("c", 1, &json!({})));
        driver.call(ack("c", 1, "p", Outcome::Committed));
        assert_eq!(driver.call_read_only(get("c", 1)).summary(), "200 COMMITTED CLIENT preserved");
    }
}

/// Returns the record of a client at epoch 2 that has no transactions.
fn valid_client() -> ClientRecord {
    ClientRecord {
        epoch: Epoch::new(2),
        incarnations: vec![incarnation(1), incarnation(2)],
        owner: Some(text("o")),
        previous_owner: None,
        evicted_through: None,
        newest_txn_id: None,
        last_committed: None,
        forgotten: false,
        generation: None,
        opened_by: None,
        origin: Origin::Opened,
        written: Uptime::from_millis(0),
    }
}

fn last_commit(n: u64) -> LastCommittedRecord {
    LastCommittedRecord {
        txn_id: id(n),
        checkpoint_id: None,
        end_time: WallTime::from_unix_millis(0),
        end_reason: EndReason::Client,
    }
}

/// Returns the record of a transaction at epoch 2 with participant `p`.
fn valid_txn(state: TxnState) -> TransactionRecord {
    let decision = state.outcome().map(|_| DecisionRecord { reason: EndReason::Client, number: 1 });
    let entry = ParticipantEntry { name: participant("p"), at_begin: true, retired: false };
    TransactionRecord {
        state,
        epoch: Epoch::new(2),
        timeout_ms: TimeoutMs::DEFAULT,
        prepared_timeout_ms: None,
        require_prepare: false,
        checkpoint_id: None,
        labels: ratified_protocol::Labels::default(),
        participants: vec![entry],
        begin_time: WallTime::from_unix_millis(0),
        prepare_time: None,
        begun: Uptime::from_millis(0),
        prepared: None,
        decision,
        check_back: None,
    }
}

/// Returns an outcome. `termination` is its position in the order in which transactions finished.
fn outcome_record(outcome: Outcome, termination: u64) -> OutcomeRecord {
    OutcomeRecord {
        outcome,
        end_reason: EndReason::Client,
        checkpoint_id: None,
        end_time: WallTime::from_unix_millis(0),
        ended: Uptime::from_millis(0),
        termination,
    }
}

/// Returns the record of client `c`: [`valid_client`] after `change`.
fn client_with(change: impl FnOnce(&mut ClientRecord)) -> Record {
    let mut record = valid_client();
    change(&mut record);
    Record::Client(client("c"), record)
}

/// Returns the record of transaction `n`: [`valid_txn`] after `change`.
fn txn_with(n: u64, state: TxnState, change: impl FnOnce(&mut TransactionRecord)) -> Record {
    let mut record = valid_txn(state);
    change(&mut record);
    Record::Transaction(client("c"), id(n), record)
}

/// Returns the outcome record of transaction `n`, which was number `termination` to finish.
fn outcome_of(n: u64, kind: Outcome, termination: u64) -> Record {
    Record::Outcome(client("c"), id(n), outcome_record(kind, termination))
}

fn payload_of(n: u64) -> Record {
    Record::Payload(client("c"), id(n), "x".into())
}

fn ack_of(n: u64, participant_name: &str) -> Record {
    Record::Ack(client("c"), id(n), participant(participant_name))
}

/// Returns the error with which recovery rejects the records, or `None` if it accepts them.
fn recovery_error(records: Vec<Record>) -> Option<String> {
    recover(Limits::default(), 2, 0, records).err().map(|error| error.to_string())
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table")]
fn recovery_rejects_inconsistent_records_and_names_the_location() {
    use Outcome::{Aborted, Committed};
    use TxnState::{Aborting, Committing, Open, Prepared};
    let unchanged_client = |_: &mut ClientRecord| {};
    let unchanged_txn = |_: &mut TransactionRecord| {};
    let with_last_commit = |n: u64| move |record: &mut ClientRecord| record.last_committed = Some(last_commit(n));
    let txn = format!("transaction c/{}", id(1));
    let outcome = format!("outcome c/{}", id(1));
    // Each case is the stored records and the expected error. In the errors, a live transaction is an unfinished one,
    // and a forgotten client is a tombstone whose history was deleted.
    let cases: Vec<(Vec<Record>, String)> = vec![
        (vec![txn_with(1, Open, unchanged_txn)], format!("{txn}: its client is missing")),
        (vec![outcome_of(1, Aborted, 1)], format!("{outcome}: its client is missing")),
        (
            vec![client_with(unchanged_client), payload_of(1)],
            format!("payload c/{}: no other record references this one", id(1)),
        ),
        (vec![client_with(unchanged_client), ack_of(1, "p")], format!("ack c/{}: its transaction is missing", id(1))),
        (
            vec![client_with(unchanged_client), txn_with(1, TxnState::Aborted, unchanged_txn)],
            format!("{txn}: a finished transaction is stored as a live one"),
        ),
        (
            vec![client_with(unchanged_client), txn_with(1, Aborting, |record| record.decision = None)],
            format!("{txn}: its state and its decision contradict each other"),
        ),
        (
            vec![client_with(unchanged_client), txn_with(1, Open, |record| record.epoch = Epoch::new(3))],
            format!("{txn}: its epoch is greater than its client's"),
        ),
        (
            vec![client_with(unchanged_client), txn_with(1, Committing, unchanged_txn)],
            format!("{txn}: the committed transaction is newer than its client's last commit"),
        ),
        (
            vec![client_with(with_last_commit(1)), txn_with(1, Prepared, unchanged_txn)],
            format!("{txn}: an uncommitted transaction is recorded as its client's last commit"),
        ),
        (
            vec![client_with(|record| record.forgotten = true), txn_with(1, Prepared, unchanged_txn)],
            format!("{txn}: its client was forgotten"),
        ),
        (
            vec![
                client_with(unchanged_client),
                txn_with(1, Aborting, |record| record.decision.as_mut().unwrap().number = u64::MAX),
            ],
            format!("{txn}: decision sequence number is at the maximum"),
        ),
        (
            vec![
                client_with(unchanged_client),
                // `valid_txn` gives every decision the number 1.
                txn_with(0, Aborting, unchanged_txn),
                txn_with(1, Aborting, unchanged_txn),
            ],
            format!("{txn}: duplicate decision sequence number"),
        ),
        (
            vec![client_with(unchanged_client), txn_with(1, Open, unchanged_txn), payload_of(1)],
            format!("{txn}: an OPEN transaction has a payload"),
        ),
        (
            vec![client_with(unchanged_client), txn_with(1, Prepared, unchanged_txn), ack_of(1, "p")],
            format!("{txn}: an undecided transaction has an acknowledgement"),
        ),
        (
            vec![client_with(unchanged_client), txn_with(1, Aborting, unchanged_txn), ack_of(1, "q")],
            format!("{txn}: the transaction has an acknowledgement from a non-participant"),
        ),
        (
            vec![
                client_with(unchanged_client),
                txn_with(1, Open, |record| {
                    record.participants.push(ParticipantEntry { ..record.participants[0].clone() })
                }),
            ],
            format!("{txn}: its participants are not sorted"),
        ),
        (
            vec![client_with(unchanged_client), txn_with(1, Aborting, unchanged_txn), outcome_of(1, Aborted, 1)],
            format!("{outcome}: its transaction is still live"),
        ),
        (
            vec![client_with(unchanged_client), outcome_of(0, Aborted, 1), outcome_of(1, Aborted, 1)],
            format!("{outcome}: duplicate termination sequence number"),
        ),
        (
            vec![client_with(unchanged_client), outcome_of(1, Aborted, u64::MAX)],
            format!("{outcome}: termination sequence number is at the maximum"),
        ),
        (
            vec![client_with(unchanged_client), outcome_of(1, Committed, 1)],
            format!("{outcome}: the committed transaction is newer than its client's last commit"),
        ),
        (
            vec![client_with(with_last_commit(1)), outcome_of(1, Aborted, 1)],
            format!("{outcome}: an aborted transaction is recorded as its client's last commit"),
        ),
        (
            vec![client_with(|record| record.forgotten = true), outcome_of(1, Aborted, 1)],
            format!("{outcome}: its client was forgotten"),
        ),
        (
            vec![client_with(|record| {
                record.forgotten = true;
                record.last_committed = Some(last_commit(1));
            })],
            "client c: a forgotten client has a last commit".to_owned(),
        ),
        (
            vec![client_with(|record| {
                record.forgotten = true;
                record.newest_txn_id = Some(id(1));
            })],
            "client c: a forgotten client's evictedThrough is below its newest transaction id".to_owned(),
        ),
    ];
    for (records, expected) in cases {
        assert_eq!(recovery_error(records), Some(expected));
    }
}

#[test]
fn recovery_rejects_a_duplicate_key() {
    let error = recovery_error(vec![client_with(|_| {}), client_with(|_| {})]).unwrap();
    assert_eq!(error, "Client(\"c\"): duplicate record");
}

#[test]
fn recovery_accepts_consistent_records() {
    use Outcome::{Aborted, Committed};
    use TxnState::{Committing, Open, Prepared};
    let records = vec![
        client_with(|record| record.last_committed = Some(last_commit(3))),
        txn_with(1, Open, |_| {}),
        txn_with(2, Prepared, |record| record.epoch = Epoch::new(1)),
        payload_of(2),
        txn_with(3, Committing, |_| {}),
        payload_of(3),
        outcome_of(4, Aborted, 9),
        outcome_of(0, Committed, 7),
    ];
    let (machine, writes): (StateMachine, _) = recover(Limits::default(), 2, 0, records).unwrap();
    assert_eq!(writes, []);
    check_invariants(&machine).unwrap();
}
