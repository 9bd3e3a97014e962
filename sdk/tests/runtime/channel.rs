//! The channel source: a producer in the same process learns which position is durable, and resends the later records
//! after a restart.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use crate::support;

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use ratified::{
    job::{ChannelError, ChannelSource, Job, JobBuilder, channel},
    spi::Point,
};
use support::{World, sink::TestSink};

const NAME: &str = "import.channel";

fn job(world: &World, source: ChannelSource<String, u64>) -> JobBuilder<ChannelSource<String, u64>, TestSink> {
    world.single_run(Job::named(NAME).source(source).filter(|record| record != "nothing"))
}

fn numbers(range: std::ops::Range<u64>) -> Vec<String> {
    range.map(|n| n.to_string()).collect()
}

#[tokio::test]
async fn a_position_is_durable_only_when_it_is_visible_and_acknowledged() {
    let world = World::start().await;
    world.sink.close_gate();
    let (mut sender, source) = channel::<String, u64>(10);
    let job = job(&world, source).checkpoint_records(1);
    let job = tokio::spawn(job.run());
    sender.send(1, "1".into()).await.unwrap();
    world.sink.until_called("commit 0").await;
    assert_eq!(*sender.durable().borrow(), None, "decided, and not visible yet");
    world.sink.open_gate();
    sender.until_durable(&1).await.unwrap();
    assert_eq!(world.sink.visible(), ["1"]);
    drop(sender);
    assert_eq!(job.await.unwrap().unwrap().last_attempt::<Option<u64>>().unwrap().position, Some(1));
}

#[tokio::test]
async fn after_a_crash_the_producer_resends_from_the_durable_position_without_loss_or_duplicates() {
    let world = World::start().await;
    let mut attempts = 0;
    loop {
        attempts += 1;
        let (mut sender, source) = channel::<String, u64>(3);
        // Each attempt survives one commit. It crashes in the next, after the decision and before the producer learns
        // of it.
        let survived = AtomicBool::new(false);
        let hook = move |point| {
            assert!(point != Point::Decided || !survived.swap(true, Ordering::SeqCst), "crash here");
        };
        let job = job(&world, source).sink_options(|options| options.on_point(hook));
        let job = tokio::spawn(job.checkpoint_records(4).batch_records(2).run());
        let after = sender.resume_after().await.unwrap();
        let durable = sender.durable();
        let mut all_sent = true;
        for n in after.map_or(0, |last| last + 1)..20 {
            if let Err(error) = sender.send(n, n.to_string()).await {
                assert_eq!(error, ChannelError::Ended);
                all_sent = false;
                break;
            }
        }
        drop(sender);
        let is_done = job.await.is_ok_and(|job| job.is_ok()) && all_sent;
        // Every position that was reported as durable is visible.
        let visible = world.sink.visible();
        assert_eq!(visible, numbers(0..visible.len() as u64), "attempt {attempts}");
        assert!(durable.borrow().is_none_or(|position| position < visible.len() as u64));
        assert!(*durable.borrow() >= after);
        if is_done {
            break;
        }
        assert!(attempts < 20);
    }
    assert!(attempts > 2, "{attempts}");
    assert_eq!(world.sink.visible(), numbers(0..20));
}

#[tokio::test]
async fn positions_must_ascend_and_begin_after_the_resumed_one() {
    let world = World::start().await;
    let mut resumed = Vec::new();
    for positions in [[5, 5, 4], [5, 9, 9]] {
        let (mut sender, source) = channel::<String, u64>(10);
        let job = tokio::spawn(job(&world, source).run());
        resumed.push(sender.resume_after().await.unwrap());
        for position in positions {
            let sent = sender.send(position, position.to_string()).await;
            resumed.push(sent.is_ok().then_some(position));
            assert!(matches!(sent, Ok(()) | Err(ChannelError::OutOfOrder)), "{sent:?}");
        }
        drop(sender);
        job.await.unwrap().unwrap();
    }
    assert_eq!(resumed, [None, Some(5), None, None, Some(5), None, Some(9), None]);
    assert_eq!(world.sink.visible(), ["5", "9"]);
}

#[tokio::test]
async fn a_full_channel_blocks_the_producer() {
    let world = World::start().await;
    world.sink.close_gate();
    let (mut sender, source) = channel::<String, u64>(2);
    let job = job(&world, source).sink_options(|options| options.max_pending(1)).checkpoint_records(1).batch_records(1);
    let job = tokio::spawn(job.run());
    // One record is being committed, one waits in the writer, three follow each of the two stages before it, and two
    // fill the channel. The eleventh send blocks.
    let sent = Arc::new(std::sync::atomic::AtomicU64::new(0));
    let count = sent.clone();
    let producer = tokio::spawn(async move {
        for n in 0..20 {
            sender.send(n, n.to_string()).await.unwrap();
            count.store(n + 1, Ordering::SeqCst);
        }
    });
    while sent.load(Ordering::SeqCst) < 10 {
        tokio::task::yield_now().await;
    }
    for _ in 0..2000 {
        tokio::task::yield_now().await;
    }
    assert!(sent.load(Ordering::SeqCst) <= 10, "{sent:?}");
    world.sink.open_gate();
    producer.await.unwrap();
    job.await.unwrap().unwrap();
    assert_eq!(world.sink.visible(), numbers(0..20));
}

#[tokio::test]
async fn a_record_without_output_becomes_durable_without_a_commit_in_the_sink() {
    let world = World::start().await;
    let (mut sender, source) = channel::<String, u64>(10);
    let job = job(&world, source).checkpoint_records(1).batch_records(1);
    let job = tokio::spawn(job.run());
    sender.send(1, "nothing".into()).await.unwrap();
    sender.until_durable(&1).await.unwrap();
    sender.send(2, "2".into()).await.unwrap();
    sender.send(3, "nothing".into()).await.unwrap();
    sender.until_durable(&3).await.unwrap();
    assert_eq!((world.sink.visible(), world.sink.calls().len()), (vec!["2".to_owned()], 4), "begin to commit, of one");
    let mut watched = sender.durable();
    drop(sender);
    let summary = job.await.unwrap().unwrap();
    let report = summary.last_attempt::<Option<u64>>().unwrap();
    assert_eq!((report.position, report.records_in, report.commits), (Some(3), 3, 1));
    assert_eq!(*watched.borrow_and_update(), Some(3));
    // The job is gone: nothing more becomes durable.
    assert!(watched.changed().await.is_err());
}

#[tokio::test]
async fn a_job_that_cannot_open_returns_an_error_to_its_producer() {
    let world = World::start().await;
    let (mut sender, source) = channel::<String, u64>(10);
    world.sink.plant(&NAME.parse().unwrap(), "0190f2c4-7a61-7000-8000-000000000001".parse().unwrap());
    assert!(job(&world, source).run().await.is_err(), "the sink has data that the coordinator does not know");
    assert_eq!(sender.resume_after().await, Err(ChannelError::Ended));
    assert_eq!(sender.send(1, "1".into()).await, Err(ChannelError::Ended));
    assert_eq!(sender.until_durable(&1).await, Err(ChannelError::Ended));
}
