use ratified_core::{Limits, Request};
use ratified_protocol::{Incarnation, OpenRequest};
use uuid::Uuid;

use super::*;
use crate::{
    clock::SystemClock,
    store::MemoryStore,
    writer::{RandomIds, load},
};

type Told = oneshot::Receiver<Result<Answer, Code>>;

/// A writer that has its first batch on the way, and who waits for it.
fn syncing() -> (Writer, StoreJob, Told) {
    let (clock, config) = (Arc::new(SystemClock::new()), Config::default());
    let inbox = Arc::new(Inbox::new(clock.clone(), 100, 1 << 20));
    let mut store = Box::new(MemoryStore::new());
    let room = BatchCapacity { requests: 100, bytes: 1 << 20 };
    let loaded = load(store.as_mut(), Limits::default(), room, clock.as_ref(), RandomIds::generate()).unwrap();
    let mut writer = Writer::new(loaded, store, inbox, clock, Arc::new(Metrics::new()), &config);
    let told = open(&writer, "a");
    match writer.run_turn() {
        NextAction::Sync(job) => (writer, job, told),
        _ => panic!("there is something to write"),
    }
}

fn open(writer: &Writer, client: &str) -> Told {
    let body = OpenRequest { create: true, ..OpenRequest::new(Incarnation::new(Uuid::from_bytes([7; 16]))) };
    writer.inbox.submit(Request::Open { client: client.parse().unwrap(), body, by: None }, 10).unwrap()
}

#[test]
fn what_the_other_thread_has_not_come_to_is_told_and_stepped_by_whoever_has_synced() {
    let (mut writer, job, mut first) = syncing();
    let mut second = open(&writer, "b");
    let NextAction::Sync(job) = writer.on_job_done(job.run()) else { panic!("the second call is to be written") };
    assert!(matches!(first.try_recv(), Ok(Ok(Answer::Open(_)))));
    assert!(second.try_recv().is_err(), "it is not synced");
    assert!(matches!(writer.on_job_done(job.run()), NextAction::Sleep(..)));
    assert!(matches!(second.try_recv(), Ok(Ok(Answer::Open(_)))));
}

#[test]
fn who_waits_is_told_by_whoever_has_synced_and_the_lines_about_it_are_the_other_threads() {
    let (mut writer, job, mut first) = syncing();
    let mut second = open(&writer, "b");
    assert!(matches!(writer.run_turn(), NextAction::Sleep(..)), "another batch is being written");
    assert!(matches!(writer.on_job_done(job.run()), NextAction::WakeOtherAndSync(_)));
    assert!(matches!(first.try_recv(), Ok(Ok(Answer::Open(_)))));
    assert!(second.try_recv().is_err(), "it is not synced");
    assert!(!writer.unwritten.is_empty());
    writer.run_turn();
    assert!(writer.unwritten.is_empty());
}

#[test]
fn a_batch_waits_for_those_who_were_just_answered() {
    let (mut writer, job, _first) = syncing();
    writer.returning = Some(Linger::default());
    let _many: Vec<_> = (0..16).map(|n| open(&writer, &format!("many-{n}"))).collect();
    assert!(matches!(writer.run_turn(), NextAction::Sleep(..)), "another batch is being written");
    let NextAction::WakeOtherAndSync(job) = writer.on_job_done(job.run()) else {
        panic!("one that was answered is not waited for")
    };
    assert!(matches!(writer.on_job_done(job.run()), NextAction::Sleep(..)));
    let hour = Duration::from_secs(3600);
    let returning = writer.returning.as_mut().unwrap();
    assert_eq!(returning.expected, 9);
    // The same, an hour later: the test takes as long as it likes.
    returning.on_request_staged(16);
    returning.on_batch_sent();
    returning.on_batch_synced(hour, Instant::now() + hour);
    let _one = open(&writer, "one");
    assert!(matches!(writer.run_turn(), NextAction::Sleep(..)));
    let _others: Vec<_> = (0..8).map(|n| open(&writer, &format!("other-{n}"))).collect();
    assert!(matches!(writer.run_turn(), NextAction::Sync(_)));
}
