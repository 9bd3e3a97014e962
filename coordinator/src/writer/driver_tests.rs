//! Tests of how the writer's two threads share their work. Each test plays both threads, by calling the [`Writer`] in a
//! fixed order.
//!
//! A thread calls `run_turn` to apply the queued requests. If no write is in flight, it gets a `StoreJob` that writes
//! them as one batch. This *syncing thread* runs the job, and passes the result to `on_job_done`. Meanwhile the other
//! thread calls `run_turn`, which fills the next batch but cannot write it yet.

use ratified_core::{Limits, Request};
use ratified_protocol::{Incarnation, OpenRequest};
use uuid::Uuid;

use super::*;
use crate::{
    clock::SystemClock,
    store::MemoryStore,
    writer::{RandomIds, load},
};

type Response = oneshot::Receiver<Result<MachineResponse, Code>>;

/// Returns a writer with one batch in flight, the job that writes it, and the channel of its only request.
fn writer_with_batch_in_flight() -> (Writer, StoreJob, Response) {
    let clock = Arc::new(SystemClock::new());
    let config = Config::default();
    // The request queue holds 100 requests or 1 MiB.
    let inbox = Arc::new(Inbox::new(clock.clone(), 100, 1 << 20));
    let mut store = Box::new(MemoryStore::new());
    let capacity = BatchCapacity { requests: 100, bytes: 1 << 20 };
    let loaded = load(store.as_mut(), Limits::default(), capacity, clock.as_ref(), RandomIds::generate()).unwrap();
    let mut writer = Writer::new(loaded, store, inbox, clock, Arc::new(Metrics::new()), &config);
    let response = open(&writer, "a");
    match writer.run_turn() {
        NextAction::Sync(job) => (writer, job, response),
        _ => panic!("the open request should start a write"),
    }
}

/// Queues a request of 10 bytes that opens (registers) this client. It serves as any request that needs a write.
fn open(writer: &Writer, client: &str) -> Response {
    let body = OpenRequest { create: true, ..OpenRequest::new(Incarnation::new(Uuid::from_bytes([7; 16]))) };
    writer.inbox.submit(Request::Open { client: client.parse().unwrap(), body, by: None }, 10).unwrap()
}

#[test]
fn syncing_thread_responds_and_applies_requests_that_the_other_thread_has_not_taken() {
    let (mut writer, job, mut first) = writer_with_batch_in_flight();
    let mut second = open(&writer, "b");
    let NextAction::Sync(job) = writer.on_job_done(job.run()) else {
        panic!("the second request should start a write")
    };
    assert!(matches!(first.try_recv(), Ok(Ok(MachineResponse::Open(_)))));
    assert!(second.try_recv().is_err(), "the second batch is not synced yet");
    assert!(matches!(writer.on_job_done(job.run()), NextAction::Sleep(..)));
    assert!(matches!(second.try_recv(), Ok(Ok(MachineResponse::Open(_)))));
}

#[test]
fn syncing_thread_responds_and_leaves_logging_to_the_other_thread() {
    let (mut writer, job, mut first) = writer_with_batch_in_flight();
    let mut second = open(&writer, "b");
    assert!(matches!(writer.run_turn(), NextAction::Sleep(..)), "another batch is being written");
    assert!(matches!(writer.on_job_done(job.run()), NextAction::WakeOtherAndSync(_)));
    assert!(matches!(first.try_recv(), Ok(Ok(MachineResponse::Open(_)))));
    assert!(second.try_recv().is_err(), "the second batch is not synced yet");
    // The first batch's changes are not logged until the other thread runs its next turn.
    assert!(!writer.unlogged.is_empty());
    writer.run_turn();
    assert!(writer.unlogged.is_empty());
}

/// To *linger* is to delay a batch briefly. After responding to 16 or more callers, the writer expects most of them to
/// send another request at once, and waits for those requests.
#[test]
fn batch_lingers_for_callers_that_just_got_a_response() {
    let (mut writer, job, _first) = writer_with_batch_in_flight();
    writer.linger = Some(Linger::default());
    // Write a second batch, with 16 callers.
    let _many: Vec<_> = (0..16).map(|n| open(&writer, &format!("many-{n}"))).collect();
    assert!(matches!(writer.run_turn(), NextAction::Sleep(..)), "another batch is being written");
    let NextAction::WakeOtherAndSync(job) = writer.on_job_done(job.run()) else {
        panic!("a batch with one caller should not delay the next")
    };
    assert!(matches!(writer.on_job_done(job.run()), NextAction::Sleep(..)));
    let hour = Duration::from_secs(3600);
    let linger = writer.linger.as_mut().unwrap();
    // The next batch waits for three fifths of the 16 callers.
    assert_eq!(linger.expected_callers, 9);
    // The delay also has a deadline. Report the same batch again, as if it ended an hour from now, so that a slow test
    // cannot reach the deadline.
    linger.on_request_staged(16);
    linger.on_batch_sent();
    linger.on_batch_synced(hour, Instant::now() + hour);
    // One request is not enough to start a write, but nine are.
    let _one = open(&writer, "one");
    assert!(matches!(writer.run_turn(), NextAction::Sleep(..)));
    let _others: Vec<_> = (0..8).map(|n| open(&writer, &format!("other-{n}"))).collect();
    assert!(matches!(writer.run_turn(), NextAction::Sync(_)));
}
