//! Half messages: sending, committing, rolling back, and resolving the messages of an instance that has died.
//!
//! A half message is staged in the sink and stays invisible until it is committed. If its sender reports no outcome,
//! the coordinator requests one from an instance of the sender's group (a check-back).

use std::{
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
};

use ratified::{
    SinkError, TxnState,
    half::{Half, HalfError, HalfId, HalfMessages, HalfMessagesBuilder, HalfState},
    protocol::{EndReason, Verdict},
};
use ratified_protocol::Check;
use tokio::sync::Notify;

use crate::support::{World, sink::TestSink};

const SHORT: Duration = Duration::from_millis(10);

fn builder(world: &World, instance: &str) -> HalfMessagesBuilder<TestSink> {
    let builder = HalfMessages::builder("pay".parse().unwrap(), instance, world.sink.clone(), world.api());
    builder.checks(SHORT, SHORT).takeover(SHORT)
}

/// Opens an instance whose messages get no check-back, and which takes over no other instance's messages.
async fn alone(world: &World, instance: &str) -> HalfMessages<TestSink> {
    let long = Duration::from_secs(3600);
    builder(world, instance).checks(long, long).takeover(long).open().await.unwrap()
}

async fn send(messages: &HalfMessages<TestSink>, record: &str) -> Half<TestSink> {
    messages.send(vec![record.to_owned()]).await.unwrap()
}

async fn until<T>(poll: impl AsyncFn() -> Option<T>) -> T {
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        tokio::task::yield_now().await;
    }
}

/// Waits until the message is decided and returns its state.
async fn decided(messages: &HalfMessages<TestSink>, id: &HalfId) -> HalfState {
    until(async || Some(messages.state_of(id).await.unwrap()).filter(|state| *state != HalfState::Unknown)).await
}

async fn until_ended(world: &World) {
    until(async || world.unfinished().await.is_empty().then_some(())).await;
}

fn rollback(reason: EndReason) -> HalfState {
    HalfState::Rollback(Some(reason.into()))
}

#[tokio::test]
async fn a_message_is_invisible_until_it_is_committed_and_a_rolled_back_one_for_ever() {
    let world = World::start().await;
    let messages = alone(&world, "a").await;
    let first = send(&messages, "one").await;
    let second = send(&messages, "two").await;
    assert_eq!((world.sink.visible(), world.sink.staged()), (vec![], 2));
    assert_eq!(messages.state_of(first.id()).await.unwrap(), HalfState::Unknown);
    first.commit().await.unwrap();
    second.rollback().await.unwrap();
    messages.until_idle().await.unwrap();
    assert_eq!((world.sink.visible(), world.sink.staged()), (vec!["one".to_owned()], 0));
    assert_eq!(messages.state_of(first.id()).await.unwrap(), HalfState::Committed);
    assert_eq!(messages.state_of(second.id()).await.unwrap(), rollback(EndReason::Client));
    assert_eq!(world.unfinished().await, []);
    first.commit().await.unwrap();
    let rejected = first.rollback().await.unwrap_err();
    assert!(matches!(rejected, HalfError::Committed { .. }), "{rejected}");
    let rejected = second.commit().await.unwrap_err().to_string();
    assert_eq!(
        rejected,
        format!(
            "the message {} was discarded (CLIENT); if its local transaction committed, send it again",
            second.id()
        )
    );
    let never: HalfId = format!("pay~a/{}", "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f").parse().unwrap();
    let unknown = messages.state_of(&never).await.unwrap_err();
    assert!(matches!(unknown, HalfError::NotKnown { .. }), "{unknown}");
}

#[tokio::test]
async fn a_message_that_cannot_be_staged_is_aborted_and_the_next_one_succeeds() {
    let world = World::start().await;
    let messages = alone(&world, "a").await;
    for call in ["begin", "write", "pre_commit"] {
        world.sink.fail(call, SinkError::rejected("no such table"));
        let error = messages.send(vec!["lost".to_owned()]).await.unwrap_err().to_string();
        assert_eq!(error, format!("sink.{call}: {}", SinkError::rejected("no such table")));
    }
    world.sink.fail("begin", SinkError::determinate("the connection had died"));
    send(&messages, "sent").await.commit().await.unwrap();
    until_ended(&world).await;
    assert_eq!((world.sink.visible(), world.sink.staged()), (vec!["sent".to_owned()], 0));
}

#[tokio::test]
async fn a_cancelled_send_leaves_nothing_behind() {
    let world = World::start().await;
    let messages = Arc::new(alone(&world, "a").await);
    let sending = {
        let messages = messages.clone();
        tokio::spawn(async move { messages.send(vec!["gone".to_owned()]).await })
    };
    until(async || (!world.unfinished().await.is_empty()).then_some(())).await;
    sending.abort();
    let sent = sending.await;
    // The send may have finished before the abort. Its message then still needs an outcome.
    if let Ok(Ok(half)) = sent {
        half.rollback().await.unwrap();
    }
    until_ended(&world).await;
    assert_eq!((world.sink.visible(), world.sink.staged()), (vec![], 0));
}

#[tokio::test]
async fn the_group_resolves_and_applies_the_messages_of_a_dead_instance() {
    let world = World::start().await;
    let dead = alone(&world, "a").await;
    let long = Duration::from_secs(3600);
    drop(dead);
    let dead = builder(&world, "a").takeover(long).open().await.unwrap();
    let kept = send(&dead, "kept").await;
    let lost = send(&dead, "lost").await;
    let kept = kept.id().clone();
    let lost = lost.id().clone();
    drop(dead);
    let committed = kept.txn_id;
    let check_handler = move |check: Check| {
        let verdict = if check.txn_id == committed { Verdict::Commit } else { Verdict::Abort };
        ready(Ok::<_, SinkError>(verdict))
    };
    let other = builder(&world, "b").serve_checks(check_handler).open().await.unwrap();
    assert_eq!(decided(&other, &kept).await, HalfState::Committed);
    assert_eq!(decided(&other, &lost).await, rollback(EndReason::CheckBack));
    until_ended(&world).await;
    assert_eq!((world.sink.visible(), world.sink.staged()), (vec!["kept".to_owned()], 0));
}

#[tokio::test]
async fn a_check_that_returns_unknown_fails_or_panics_decides_nothing_and_is_retried() {
    let world = World::start().await;
    let check_count = Arc::new(Mutex::new(0));
    let counted = check_count.clone();
    let check_handler = move |_: Check| {
        let turn = {
            let mut check_count = counted.lock().unwrap();
            *check_count += 1;
            *check_count
        };
        async move {
            match turn {
                1 => Ok(Verdict::Unknown),
                2 => Err("the database is away"),
                3 => panic!("a defect"),
                _ => Ok(Verdict::Commit),
            }
        }
    };
    let messages = builder(&world, "a").serve_checks(check_handler).open().await.unwrap();
    let id = send(&messages, "one").await.id().clone();
    assert_eq!(decided(&messages, &id).await, HalfState::Committed);
    assert!(*check_count.lock().unwrap() >= 4);
    until_ended(&world).await;
    assert_eq!(world.sink.visible(), ["one"]);
}

#[tokio::test]
async fn a_restarted_instance_checks_its_undecided_messages_immediately_and_applies_the_decided_ones() {
    let world = World::start().await;
    let long = Duration::from_secs(3600);
    let dead = alone(&world, "a").await;
    world.sink.close_gate();
    let decided_before = send(&dead, "decided").await;
    let open = send(&dead, "open").await;
    decided_before.commit().await.unwrap();
    drop((decided_before, open, dead));
    world.sink.open_gate();
    let checked = Arc::new(Notify::new());
    let number = Arc::new(Mutex::new(None));
    let notify = checked.clone();
    let recorded_number = number.clone();
    let check_handler = move |check: Check| {
        *recorded_number.lock().unwrap() = Some(check.number);
        notify.notify_one();
        ready(Ok::<_, SinkError>(Verdict::Commit))
    };
    let back = builder(&world, "a").checks(long, long).takeover(long).serve_checks(check_handler).open().await.unwrap();
    assert_eq!((back.report().decided, back.report().unknown), (1, 1));
    checked.notified().await;
    until_ended(&world).await;
    assert_eq!(world.sink.visible_sorted(), ["decided", "open"]);
    assert_eq!(*number.lock().unwrap(), Some(1));
}

#[tokio::test]
async fn a_second_process_of_one_name_stops_the_first_one() {
    let world = World::start().await;
    let first = alone(&world, "a").await;
    let half = send(&first, "of the first").await;
    let second = alone(&world, "a").await;
    let rejected = first.send(vec!["late".to_owned()]).await.unwrap_err();
    assert!(matches!(rejected, HalfError::Fenced { .. }), "{rejected}");
    assert!(matches!(first.failed().await, HalfError::Fenced { .. }));
    // The fenced instance can still commit a message that it sent earlier.
    half.commit().await.unwrap();
    send(&second, "of the second").await.commit().await.unwrap();
    until_ended(&world).await;
    assert_eq!(world.sink.visible_sorted(), ["of the first", "of the second"]);
}

#[tokio::test]
async fn an_undecided_message_has_a_deadline_only_with_max_unknown() {
    let world = World::start().await;
    let limited = builder(&world, "b").max_unknown(Duration::from_secs(3600)).open().await.unwrap();
    for (messages, has_deadline) in [(alone(&world, "a").await, false), (limited, true)] {
        let half = send(&messages, "waiting").await;
        let txn = world.api().get(&half.id().client, half.txn_id(), None).await.unwrap();
        assert_eq!(txn.deadline_in_ms.is_some(), has_deadline);
    }
}

#[tokio::test]
async fn a_message_without_an_outcome_is_discarded_after_max_unknown() {
    let world = World::start().await;
    let messages = builder(&world, "a").max_unknown(SHORT).open().await.unwrap();
    let half = send(&messages, "forgotten").await;
    assert_eq!(decided(&messages, half.id()).await, rollback(EndReason::PreparedTimeout));
    let late = half.commit().await.unwrap_err().to_string();
    assert_eq!(
        late,
        format!(
            "the message {} was discarded (PREPARED_TIMEOUT); if its local transaction committed, send it again",
            half.id()
        )
    );
    until_ended(&world).await;
    assert_eq!((world.sink.visible(), world.sink.staged()), (vec![], 0));
}

#[tokio::test]
async fn a_commit_that_the_sink_rejects_stops_the_instance_and_is_applied_after_a_restart() {
    let world = World::start().await;
    let messages = alone(&world, "a").await;
    world.sink.fail("commit", SinkError::indeterminate("reset"));
    world.sink.fail("commit", SinkError::rejected("the disk is read-only"));
    send(&messages, "one").await.commit().await.unwrap();
    assert_eq!(
        messages.failed().await.to_string(),
        format!("sink.commit: {}", SinkError::rejected("the disk is read-only"))
    );
    assert!(messages.send(vec!["two".to_owned()]).await.is_err());
    let states: Vec<_> = world.unfinished().await.into_iter().map(|txn| txn.state).collect();
    assert_eq!(states, [TxnState::Committing]);
    drop(messages);
    let messages = alone(&world, "a").await;
    until_ended(&world).await;
    assert_eq!((world.sink.visible(), messages.report().decided), (vec!["one".to_owned()], 1));
}

#[tokio::test]
async fn settings_are_accepted_up_to_their_bounds() {
    let world = World::start().await;
    let open_error = async |builder: HalfMessagesBuilder<TestSink>| builder.open().await.unwrap_err().to_string();
    let none = Duration::ZERO;
    let week = Duration::from_secs(7 * 24 * 3600);
    let build = || builder(&world, "a");
    assert_eq!(open_error(build().writers(0)).await, "writers must be at least 1");
    assert_eq!(open_error(build().takeover(none)).await, "takeover must be 1 ms..=7 days");
    assert_eq!(open_error(build().max_unknown(week + SHORT)).await, "max_unknown must be 1 ms..=7 days");
    assert_eq!(open_error(build().checks(none, SHORT)).await, "first check must be 1 ms..=7 days");
    assert!(open_error(builder(&world, "a/b")).await.starts_with("`pay~a/b` must be 1..=200"));
    assert!(build().writers(1).max_unknown(week).open().await.is_ok());
}

#[tokio::test]
async fn a_check_that_hangs_times_out_and_is_repeated() {
    let world = World::start().await;
    let check_handler = |check: Check| async move {
        if check.number == 1 {
            std::future::pending::<()>().await;
        }
        Ok::<_, SinkError>(Verdict::Commit)
    };
    let messages = builder(&world, "a").check_timeout(SHORT).serve_checks(check_handler).open().await.unwrap();
    drop(send(&messages, "one").await);
    until_ended(&world).await;
    assert_eq!(world.sink.visible(), ["one"]);
}

/// Commits messages one after the other while the sink is blocked. The first needs a retry, so others could overtake
/// it.
async fn backlog(world: &World, messages: &HalfMessages<TestSink>, count: u32) -> Vec<String> {
    world.sink.close_gate();
    (0..2).for_each(|_| world.sink.fail("commit", SinkError::indeterminate("reset")));
    let values: Vec<_> = (0..count).map(|n| n.to_string()).collect();
    for value in &values {
        send(messages, value).await.commit().await.unwrap();
    }
    values
}

#[tokio::test]
async fn a_long_backlog_is_published_in_order_before_the_instance_is_idle() {
    let world = World::start().await;
    let messages = alone(&world, "a").await;
    let values = backlog(&world, &messages, 1050).await;
    world.sink.open_gate();
    messages.until_idle().await.unwrap();
    assert_eq!(world.sink.visible(), values);
}

#[tokio::test]
async fn a_backlog_keeps_its_order_through_a_restart_or_a_takeover() {
    for successors in [&["a"][..], &["b", "c"], &["a", "b"]] {
        let world = World::start().await;
        let values = backlog(&world, &alone(&world, "a").await, 20).await;
        let mut running = Vec::new();
        for name in successors {
            running.push(builder(&world, name).open().await.unwrap());
        }
        world.sink.open_gate();
        until_ended(&world).await;
        assert_eq!(world.sink.visible(), values, "{successors:?}");
    }
}

#[tokio::test]
async fn a_replay_that_the_sink_cannot_prove_is_harmless_once_it_is_acknowledged() {
    let world = World::start().await;
    let messages = alone(&world, "a").await;
    let half = send(&messages, "one").await;
    half.commit().await.unwrap();
    messages.until_idle().await.unwrap();
    world.sink.fail("commit", SinkError::rejected("neither staged nor visible"));
    half.commit().await.unwrap();
    messages.until_idle().await.unwrap();
    assert_eq!(world.sink.visible(), ["one"]);
}

#[tokio::test]
async fn a_sink_that_needs_ordered_transactions_is_rejected_at_open() {
    let mut world = World::start().await;
    world.sink.is_ordered = true;
    let error = builder(&world, "a").open().await.unwrap_err().to_string();
    assert!(error.contains("needs ordered transactions"), "{error}");
}
