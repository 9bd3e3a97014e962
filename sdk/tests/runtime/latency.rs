//! A job commits at once if its commits are cheap. Where a test measures time, the clock is simulated.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use async_trait::async_trait;
use futures_util::stream;
use ratified::{
    CheckpointHint, SinkError, TwoPhaseSink,
    author::Capabilities,
    job::{Page, Read, Source, StreamSource, channel},
    prelude::*,
    spi::{CapabilitiesExt as _, Decider, SourceHooks},
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep},
};

use crate::support::site::Site;

const COMMIT_TIME: Duration = Duration::from_millis(3);

/// Notes when each commit ends.
#[derive(Clone, Default)]
struct Commits(Arc<Mutex<Vec<Instant>>>);

#[async_trait]
impl MemoryHooks<u64> for Commits {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        if call.method == SinkMethod::Decide {
            sleep(COMMIT_TIME).await;
            self.0.lock().unwrap().push(Instant::now());
        }
        Ok(())
    }
}

struct Prompt {
    inner: Memory,
    is_cheap: bool,
}

type Memory = MemorySink<u64>;

#[async_trait]
impl TwoPhaseSink for Prompt {
    type Record = u64;
    type Handle = <Memory as TwoPhaseSink>::Handle;
    type Writer = <Memory as TwoPhaseSink>::Writer;
    type Committer = Memory;

    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities().checkpoint_hint(CheckpointHint::default().prompt(true)).cheap_commits(self.is_cheap)
    }

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        self.inner.writer().await
    }

    async fn direct_writer(&self) -> Result<Option<Decider<Self::Writer>>, SinkError> {
        self.inner.direct_writer().await
    }

    async fn committer(&self) -> Result<Memory, SinkError> {
        self.inner.committer().await
    }
}

impl Commits {
    fn sink(&self, is_cheap: bool) -> Prompt {
        Prompt { inner: Memory::new().direct_commit(true).hooks(self.clone()), is_cheap }
    }

    /// Sends a record, and another during its commit. Returns the milliseconds until each commit has ended.
    async fn of_two_records(&self, mut send: impl AsyncFnMut(u64)) -> Vec<u128> {
        // The first reads are so small that a single record looks like a backlog.
        for record in 0..5 {
            send(record).await;
            sleep(Duration::from_millis(333)).await;
        }
        self.0.lock().unwrap().clear();
        let start = Instant::now();
        send(5).await;
        sleep(Duration::from_millis(1)).await;
        send(6).await;
        sleep(Duration::from_secs(1)).await;
        self.0.lock().unwrap().iter().map(|end| (*end - start).as_millis()).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_of_a_channel_waits_only_for_the_commit_before_it_if_commits_are_cheap() {
    for (is_cheap, expected) in [(true, [3, 6]), (false, [3, 106])] {
        let commits = Commits::default();
        let (mut sender, source) = channel::<u64, u64>(10);
        let job = Job::named("fast").source(source).sink(commits.sink(is_cheap)).state_in_destination();
        let running = tokio::spawn(job.stop_on_signals(false).run());
        assert_eq!(commits.of_two_records(async |record| sender.send(record, record).await.unwrap()).await, expected);
        drop(sender);
        assert_eq!(running.await.unwrap().unwrap().records_in, 7);
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_of_a_stream_waits_only_for_the_commit_before_it() {
    let commits = Commits::default();
    let (sender, receiver) = mpsc::unbounded_channel();
    let receiver = Arc::new(Mutex::new(receiver));
    let source = StreamSource::<u64, u64>::new(move |_| {
        let receiver = receiver.clone();
        async move { Ok(stream::poll_fn(move |context| receiver.lock().unwrap().poll_recv(context))) }
    });
    let job = Job::named("fast").source(source).sink(commits.sink(true)).state_in_destination();
    let running = tokio::spawn(job.stop_on_signals(false).run());
    let send = async |record| sender.send(Ok::<_, Cause>(Page::new(vec![record], record))).unwrap();
    assert_eq!(commits.of_two_records(send).await, [3, 6]);
    running.abort();
}

/// Ten records, and then the end or an error.
#[derive(Clone, Default)]
struct SeldomAcknowledged {
    next: u64,
    fails: bool,
    acknowledged: Arc<Mutex<Vec<u64>>>,
}

#[async_trait]
impl Source for SeldomAcknowledged {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, _: usize) -> Result<Read<u64>, Cause> {
        if self.next == 10 {
            return if self.fails { Err(Cause::new("the input is broken")) } else { Ok(Read::End) };
        }
        self.next += 1;
        Ok(Read::Records(vec![self.next]))
    }

    fn position(&self) -> u64 {
        self.next
    }

    async fn acknowledge(&mut self, position: &u64) -> Result<(), Cause> {
        self.acknowledged.lock().unwrap().push(*position);
        Ok(())
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<u64> {
        self
    }
}

impl SourceHooks<u64> for SeldomAcknowledged {
    fn acknowledgement_gap(&self) -> Duration {
        Duration::from_secs(3600)
    }
}

#[tokio::test]
async fn a_job_that_ends_or_fails_acknowledges_despite_the_gap() {
    for fails in [false, true] {
        let source = SeldomAcknowledged { fails, ..SeldomAcknowledged::default() };
        let job = Job::named("fast").source(CustomSource::new(source.clone())).sink(Commits::default().sink(true));
        let result = job.state_in_destination().checkpoint_records(1).stop_on_signals(false).run().await;
        assert_eq!(result.is_err(), fails);
        // After an error, the job does not wait until its last commit is known to be visible.
        let acknowledged = source.acknowledged.lock().unwrap();
        assert!(matches!((fails, &acknowledged[..]), (_, [_, 10]) | (true, [_, 9])), "{acknowledged:?}");
    }
}

#[tokio::test]
async fn the_commits_of_a_job_with_a_state_directory_are_not_cheap() {
    let site = Site::new();
    let source = SeldomAcknowledged::default();
    let job = Job::named("slow").source(CustomSource::new(source.clone())).sink(Commits::default().sink(true));
    let job = job.state_dir(site.path("state")).sink_options(|options| options.max_pending(1));
    job.checkpoint_records(1).stop_on_signals(false).run().await.unwrap();
    let acknowledged = source.acknowledged.lock().unwrap();
    assert!(acknowledged.len() > 2, "{acknowledged:?}");
}
