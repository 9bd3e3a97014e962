//! Tests of group commit: a batch's limits, and when each response is released. The tests play the store's part.
//!
//! A test applies requests, calls `seal` to close their batch for writing, and calls `synced` to report that it is
//! durable. Each request has a *ticket*, a number that identifies its response. For example:
//!
//! - `apply(&mut pipeline, 1, begin(7, &["p"]))` begins transaction 7 with the participant `p`, under ticket 1.
//! - `apply(&mut pipeline, 2, commit(7, 30_000))` commits it under ticket 2. The response waits up to 30,000 ms for the
//!   participants to acknowledge the commit.
//! - `responses(&mut pipeline)` returns the tickets of the responses that were released since the last call.

use ratified_core::{Limits, OwnershipEvent, Recovery, Uptime};
use ratified_protocol::{
    AbortRequest, BeginRequest, ClientName, CommitRequest, Epoch, Incarnation, OpenRequest, ParticipantName,
    ParticipantSet, TxnId, TxnState, WallTime,
};

use super::*;

/// No tickets.
const NONE: [u64; 0] = [];
const CAPACITY: BatchCapacity = BatchCapacity { requests: 100, bytes: 1 << 20 };

fn now() -> Now {
    Now { uptime: Uptime::from_millis(1000), wall: WallTime::from_unix_millis(1000) }
}

fn client() -> ClientName {
    "c".parse().unwrap()
}

/// Returns the id of transaction `n`: an arbitrary UUIDv7 whose last byte is `n`.
fn txn(n: u8) -> TxnId {
    let mut bytes = *b"\x01\x90\xf2\xc4\x7a\x61\x7c\x3e\x9d\x0a\x0d\x0f\x6b\x1c\x2e\x00";
    bytes[15] = n;
    TxnId::from_bytes(bytes).unwrap()
}

fn pipeline(capacity: BatchCapacity, limits: BatchLimits) -> Pipeline {
    let (machine, effects) = Recovery::new(Limits::default(), 1).finish(now()).unwrap();
    Pipeline::new(machine, 0, effects, capacity, limits).unwrap()
}

/// Returns a pipeline in which client `c` is open at epoch 1. The open request had ticket 0, and is synced as batch 1.
fn opened(capacity: BatchCapacity) -> Pipeline {
    opened_with_limits(capacity, BatchLimits::NONE)
}

fn opened_with_limits(capacity: BatchCapacity, limits: BatchLimits) -> Pipeline {
    let mut pipeline = pipeline(capacity, limits);
    apply(&mut pipeline, 0, open(1));
    sync(&mut pipeline);
    pipeline
}

/// Returns a request that opens the client for the process with this number. A new process raises the epoch.
fn open(process: u8) -> Request {
    let incarnation = Incarnation::new(uuid::Uuid::from_bytes([process; 16]));
    let body = OpenRequest { incarnation, owner: None, create: true, generation: None, if_epoch: None };
    Request::Open { client: client(), body, by: None }
}

/// Applies a request, whose body counts as 10 bytes.
fn apply(pipeline: &mut Pipeline, ticket: u64, request: Request) {
    pipeline.step(now(), Input::Request { ticket: Ticket(ticket), request }, 10).unwrap();
}

/// Returns a request on transaction `n`, whose response may wait up to `wait_ms` for the transaction to finish.
fn call(n: u8, call: TxnCall, wait_ms: u64) -> Request {
    Request::Txn { client: client(), txn_id: txn(n), call, wait_ms }
}

fn begin(n: u8, participants: &[&str]) -> Request {
    let names: Vec<ParticipantName> = participants.iter().map(|p| p.parse().unwrap()).collect();
    let participants = ParticipantSet::try_from(names).unwrap();
    let body = BeginRequest { epoch: Some(Epoch::new(1)), participants, ..Default::default() };
    call(n, TxnCall::Begin(body), 0)
}

fn commit(n: u8, wait_ms: u64) -> Request {
    call(n, TxnCall::Commit(CommitRequest { epoch: Some(Epoch::new(1)), ..Default::default() }), wait_ms)
}

fn sync(pipeline: &mut Pipeline) {
    assert!(pipeline.seal().unwrap().is_some());
    pipeline.synced();
}

/// Takes everything that was released, and returns the tickets of the responses.
fn responses(pipeline: &mut Pipeline) -> Vec<u64> {
    let reply = |release| match release {
        Release::Reply(Ticket(ticket), _) => Some(ticket),
        _ => None,
    };
    pipeline.take_released().into_iter().filter_map(reply).collect()
}

#[test]
fn response_is_released_only_after_its_batch_is_synced() {
    let mut pipeline = opened(CAPACITY);
    responses(&mut pipeline);
    apply(&mut pipeline, 1, begin(1, &[]));
    assert_eq!(responses(&mut pipeline), NONE);
    assert!(pipeline.seal().unwrap().is_some());
    assert_eq!(responses(&mut pipeline), NONE);
    pipeline.synced();
    assert_eq!(responses(&mut pipeline), [1]);
}

#[test]
fn state_change_carries_only_the_trace_of_its_own_request() {
    let mut pipeline = opened(CAPACITY);
    pipeline.take_released();
    let trace = TraceId::new(7);
    let request = |request| Input::Request { ticket: Ticket(1), request };
    pipeline.step_with_trace(trace, now(), request(begin(1, &[])), 10).unwrap();
    apply(&mut pipeline, 2, begin(2, &[]));
    sync(&mut pipeline);
    let txn_and_trace = |release| match release {
        Release::Transition(transition, trace) => Some((transition.txn_id, trace)),
        _ => None,
    };
    let traces: Vec<_> = pipeline.take_released().into_iter().filter_map(txn_and_trace).collect();
    assert_eq!(traces, [(txn(1), trace), (txn(2), None)]);
}

#[test]
fn read_of_synced_state_does_not_wait_for_the_batch_in_flight() {
    let mut pipeline = opened(CAPACITY);
    apply(&mut pipeline, 1, begin(1, &[]));
    sync(&mut pipeline);
    apply(&mut pipeline, 2, begin(2, &[]));
    assert!(pipeline.seal().unwrap().is_some());
    responses(&mut pipeline);
    apply(&mut pipeline, 3, call(1, TxnCall::Get, 0));
    assert_eq!(responses(&mut pipeline), [3]);
    apply(&mut pipeline, 4, call(2, TxnCall::Get, 0));
    assert_eq!(responses(&mut pipeline), NONE, "the read depends on the batch in flight");
    pipeline.synced();
    assert_eq!(responses(&mut pipeline), [2, 4]);
    assert_eq!(pipeline.seal().unwrap(), None, "reads leave nothing to write");
}

#[test]
fn requests_applied_during_a_sync_join_the_next_batch() {
    let mut pipeline = opened(CAPACITY);
    apply(&mut pipeline, 1, begin(1, &[]));
    let first = pipeline.seal().unwrap().unwrap();
    apply(&mut pipeline, 2, begin(2, &[]));
    assert_eq!(pipeline.seal().unwrap(), None, "one sync is in flight");
    responses(&mut pipeline);
    pipeline.synced();
    assert_eq!(responses(&mut pipeline), [1]);
    let second = pipeline.seal().unwrap().unwrap();
    assert_eq!((first.number, second.number), (2, 3));
    pipeline.synced();
    assert_eq!(responses(&mut pipeline), [2]);
}

#[test]
fn every_batch_carries_its_number_and_the_uptime() {
    let mut pipeline = opened(CAPACITY);
    apply(&mut pipeline, 1, begin(1, &[]));
    let batch = pipeline.seal().unwrap().unwrap();
    for meta in [Meta::Batch(2), Meta::Uptime(Uptime::from_millis(1000))] {
        assert!(batch.changes.contains(&codec::encode_meta(&meta).unwrap()), "{meta:?}");
    }
}

#[test]
fn batch_keeps_only_the_last_change_of_each_key() {
    let mut pipeline = opened(CAPACITY);
    apply(&mut pipeline, 1, begin(1, &[]));
    let uptime = Meta::Uptime(Uptime::from_millis(5000));
    let batch = pipeline.seal_with(std::slice::from_ref(&uptime)).unwrap().unwrap();
    let keys: BTreeSet<_> = batch.changes.iter().map(|change| change.key.clone()).collect();
    assert_eq!(keys.len(), batch.changes.len());
    assert!(batch.changes.contains(&codec::encode_meta(&uptime).unwrap()));
}

#[test]
fn commit_without_participants_completes_in_one_batch() {
    let mut pipeline = opened(CAPACITY);
    apply(&mut pipeline, 1, begin(1, &[]));
    sync(&mut pipeline);
    apply(&mut pipeline, 2, commit(1, 0));
    sync(&mut pipeline);
    assert_eq!(pipeline.seal().unwrap(), None);
    let released = pipeline.take_released();
    let is_commit = |r: &&Release| match r {
        Release::Reply(Ticket(2), MachineResponse::Txn(_, txn)) => txn.state == TxnState::Committed,
        _ => false,
    };
    assert_eq!(released.iter().filter(is_commit).count(), 1);
}

#[test]
fn batch_is_full_at_the_configured_request_count() {
    let capacity = BatchCapacity { requests: 2, bytes: 1 << 20 };
    let mut pipeline = opened(capacity);
    assert_eq!(pipeline.remaining_capacity(), capacity);
    apply(&mut pipeline, 1, begin(1, &[]));
    assert_eq!(pipeline.remaining_capacity().requests, 1);
    apply(&mut pipeline, 2, begin(2, &[]));
    assert_eq!(pipeline.remaining_capacity(), BatchCapacity { requests: 0, bytes: 0 });
    assert!(pipeline.seal().unwrap().is_some());
    assert_eq!(pipeline.remaining_capacity(), capacity, "the next batch fills during the sync");
}

#[test]
fn batch_is_full_at_the_configured_bytes() {
    let mut pipeline = opened(BatchCapacity { requests: 100, bytes: 15 });
    apply(&mut pipeline, 1, begin(1, &[]));
    assert_eq!(pipeline.remaining_capacity(), BatchCapacity { requests: 99, bytes: 5 });
    apply(&mut pipeline, 2, begin(2, &[]));
    assert_eq!(pipeline.remaining_capacity(), BatchCapacity { requests: 0, bytes: 0 });
}

#[test]
fn batch_is_full_at_the_change_limit_of_the_store() {
    let mut pipeline = opened_with_limits(CAPACITY, BatchLimits { changes: 2, ..BatchLimits::NONE });
    assert_eq!(pipeline.remaining_capacity(), CAPACITY);
    apply(&mut pipeline, 1, begin(1, &[]));
    assert_eq!(pipeline.machine().dirty_key_count(), 1);
    assert_ne!(pipeline.remaining_capacity().requests, 0);
    apply(&mut pipeline, 2, begin(2, &[]));
    assert_eq!(pipeline.machine().dirty_key_count(), 2);
    assert_eq!(pipeline.remaining_capacity(), BatchCapacity { requests: 0, bytes: 0 });
    sync(&mut pipeline);
    assert_eq!(pipeline.remaining_capacity(), CAPACITY);
}

#[test]
fn batch_is_full_at_the_byte_limit_of_the_store() {
    // A request of 10 bytes and its record.
    let bytes = 10 + ESTIMATED_RECORD_BYTES;
    let mut pipeline = opened_with_limits(CAPACITY, BatchLimits { bytes: bytes + 1, ..BatchLimits::NONE });
    apply(&mut pipeline, 1, begin(1, &[]));
    assert_eq!(pipeline.remaining_capacity(), BatchCapacity { requests: 99, bytes: 1 });
    let mut pipeline = opened_with_limits(CAPACITY, BatchLimits { bytes, ..BatchLimits::NONE });
    apply(&mut pipeline, 1, begin(1, &[]));
    assert_eq!(pipeline.remaining_capacity(), BatchCapacity { requests: 0, bytes: 0 });
}

#[test]
fn request_above_the_store_limits_is_rejected_and_not_applied() {
    let limits = BatchLimits { changes: 3, bytes: 20_000 };
    let mut pipeline = opened_with_limits(CAPACITY, limits);
    responses(&mut pipeline);
    let batch = |count: usize| {
        let item =
            || ratified_protocol::BatchItem::parse(serde_json::json!({"op": "get", "txnId": txn(1).to_string()}));
        Request::Batch { client: client(), items: (0..count).map(|_| item()).collect(), ordered: false }
    };
    // Applies a request with a body of `bytes`, and returns the code and message if it is rejected.
    let mut apply = |ticket, request, bytes| {
        pipeline.step(now(), Input::Request { ticket: Ticket(ticket), request }, bytes).unwrap();
        match pipeline.take_released().pop() {
            Some(Release::Reply(_, MachineResponse::Problem(problem))) => Some((problem.code, problem.detail)),
            _ => None,
        }
    };
    assert_eq!(apply(1, batch(3), 20_000), None);
    let detail = "operations: 4 exceed the store's limit of 3; send several batches";
    assert_eq!(apply(2, batch(4), 10), Some((Code::TooLarge.into(), detail.to_owned())));
    let detail = "body: 20001 bytes exceed the store's limit of 20000; send a smaller request";
    assert_eq!(apply(3, begin(1, &[]), 20_001), Some((Code::TooLarge.into(), detail.to_owned())));
    assert_eq!(pipeline.seal().unwrap(), None, "the rejected requests were not applied");
    assert_eq!(pipeline.fail(), [], "no request is waiting");
}

#[test]
fn reads_of_synced_state_use_no_capacity() {
    let mut pipeline = opened(BatchCapacity { requests: 1, bytes: 1 << 20 });
    for ticket in 1..10 {
        apply(&mut pipeline, ticket, call(1, TxnCall::Get, 0));
    }
    assert_eq!(pipeline.remaining_capacity().requests, 1);
}

#[test]
fn store_failure_distinguishes_a_durable_decision_from_an_unknown_result() {
    let mut pipeline = opened(CAPACITY);
    apply(&mut pipeline, 1, begin(1, &["p"]));
    apply(&mut pipeline, 2, begin(2, &["p"]));
    sync(&mut pipeline);
    // Ticket 3 is a durable commit that waits for the participant.
    apply(&mut pipeline, 3, commit(1, 30_000));
    sync(&mut pipeline);
    responses(&mut pipeline);
    // Ticket 4 is a long poll, 5 is an abort whose write is in flight, and 6 is in the next batch.
    apply(&mut pipeline, 4, call(2, TxnCall::Get, 30_000));
    apply(&mut pipeline, 5, call(2, TxnCall::Abort(AbortRequest { epoch: Some(Epoch::new(1)) }), 30_000));
    assert!(pipeline.seal().unwrap().is_some());
    apply(&mut pipeline, 6, begin(3, &[]));
    assert_eq!(
        pipeline.fail(),
        [
            // This code means that the decision is durable. Only the wait for the participant has ended.
            (Ticket(3), Code::TransactionPreserverClosed),
            (Ticket(4), Code::StorageUnavailable),
            (Ticket(5), Code::StorageUnavailable),
            (Ticket(6), Code::StorageUnavailable),
        ]
    );
    assert_eq!(responses(&mut pipeline), NONE, "held responses are never released after a failure");
}

#[test]
fn take_waiting_returns_the_parked_requests() {
    let mut pipeline = opened(CAPACITY);
    apply(&mut pipeline, 1, begin(1, &["p"]));
    apply(&mut pipeline, 2, commit(1, 30_000));
    sync(&mut pipeline);
    assert_eq!(responses(&mut pipeline), [0, 1]);
    assert_eq!(pipeline.take_waiting(), [Ticket(2)]);
}

#[test]
fn ownership_events_wait_only_for_the_open_that_they_depend_on() {
    let mut pipeline = opened(CAPACITY);
    pipeline.take_released();
    // A second process opens the client, so the `begin` with epoch 1 is fenced. Each causes one log event.
    apply(&mut pipeline, 1, open(2));
    apply(&mut pipeline, 2, begin(1, &[]));
    assert_eq!(pipeline.take_released(), [], "both events depend on the unsynced open");
    sync(&mut pipeline);
    let logged = |pipeline: &mut Pipeline| {
        let event = |release| match release {
            Release::Ownership(ownership) => Some(ownership.event),
            _ => None,
        };
        pipeline.take_released().into_iter().filter_map(event).collect::<Vec<_>>()
    };
    let fenced = OwnershipEvent::CallFenced { given: Epoch::new(1) };
    assert_eq!(logged(&mut pipeline), [OwnershipEvent::Opened { generation: None }, fenced.clone()]);
    apply(&mut pipeline, 3, begin(1, &[]));
    assert_eq!(logged(&mut pipeline), [fenced], "a rejection needs no sync");
    assert_eq!(pipeline.seal().unwrap().map(|batch| batch.number), None);
}

fn get(n: u8) -> Request {
    call(n, TxnCall::Get, 0)
}

/// Returns the pipeline of a shared store, in which transaction 1 is COMMITTED and 2 is OPEN. Both are synced.
///
/// Another coordinator can take over a *shared* store. A response that could be stale therefore waits for proof that
/// this has not happened: a later write, or an *ownership check* if there is nothing to write.
fn on_shared_store() -> Pipeline {
    let mut pipeline = opened(CAPACITY).shared(true);
    for (ticket, request) in [begin(1, &[]), commit(1, 0), begin(2, &[])].into_iter().enumerate() {
        apply(&mut pipeline, ticket as u64, request);
    }
    sync(&mut pipeline);
    responses(&mut pipeline);
    pipeline
}

#[test]
fn shared_store_returns_only_terminal_outcomes_without_an_ownership_check() {
    let mut pipeline = on_shared_store();
    apply(&mut pipeline, 1, get(1));
    apply(&mut pipeline, 2, call(1, TxnCall::Abort(AbortRequest::default()), 0));
    assert_eq!(responses(&mut pipeline), [1, 2]);
    assert!(!pipeline.begin_ownership_check(), "no response waits for a check");
    apply(&mut pipeline, 3, get(2));
    apply(&mut pipeline, 4, get(3));
    assert_eq!(responses(&mut pipeline), NONE, "another owner may have committed 2 or begun 3");
    assert_eq!(pipeline.seal().unwrap(), None, "there is nothing to write");
    assert!(pipeline.begin_ownership_check());
    apply(&mut pipeline, 5, get(2));
    pipeline.synced();
    assert_eq!(responses(&mut pipeline), [3, 4], "request 5 came after the check began");
    assert!(pipeline.begin_ownership_check());
    pipeline.synced();
    assert_eq!(responses(&mut pipeline), [5]);
}

#[test]
fn next_write_proves_ownership_but_the_write_in_flight_does_not() {
    let mut pipeline = on_shared_store();
    apply(&mut pipeline, 1, begin(3, &[]));
    assert!(pipeline.seal().unwrap().is_some());
    apply(&mut pipeline, 2, get(2));
    apply(&mut pipeline, 3, begin(4, &[]));
    pipeline.synced();
    assert_eq!(responses(&mut pipeline), [1]);
    sync(&mut pipeline);
    assert_eq!(responses(&mut pipeline), [2, 3]);
}

#[test]
fn failed_ownership_check_rejects_waiting_reads_and_the_pipeline_continues() {
    let mut pipeline = on_shared_store();
    apply(&mut pipeline, 1, get(2));
    assert_eq!(pipeline.seal().unwrap(), None);
    assert!(pipeline.begin_ownership_check());
    assert_eq!(pipeline.fail_ownership_check(), [(Ticket(1), Code::StorageUnavailable)]);
    apply(&mut pipeline, 2, commit(2, 0));
    sync(&mut pipeline);
    assert_eq!(responses(&mut pipeline), [2]);
    assert_eq!(pipeline.fail(), [], "no request is waiting");
}
