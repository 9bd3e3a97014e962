//! A second copy or a failover strikes between two particular steps of a job. The destination checks no epoch, so only
//! the job's claim and commit records protect it.

use std::{path::Path, time::Duration};

use async_trait::async_trait;
use ratified::{
    SinkCommitter as _, SinkError, TxnContext,
    author::{Wrapped, Wrapper},
    job::Summary,
    prelude::*,
    testkit::{MemoryHandle, MemoryHooks, MemorySink, SinkCall, SinkMethod},
};
use tempfile::TempDir;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

use self::Step::{After, Before, Verify};
use crate::support::{
    World, copy_dir,
    numbers::{Kind, Numbers},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Before(SinkMethod),
    After(SinkMethod),
    /// The job has listed the records, and has yet to act on that listing.
    Verify,
}

/// Holds a job at each step until the test drops the step's sender.
#[derive(Clone)]
struct Stepper(mpsc::UnboundedSender<(Step, oneshot::Sender<()>)>);

impl Stepper {
    async fn pass(&self, step: Step) -> Result<(), SinkError> {
        let (hold, released) = oneshot::channel();
        drop(self.0.send((step, hold)));
        let _ = released.await;
        Ok(())
    }
}

#[async_trait]
impl MemoryHooks<u64> for Stepper {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        self.pass(Before(call.method)).await
    }

    async fn after(&self, call: SinkCall<'_>, _: Option<&SinkError>) -> Result<(), SinkError> {
        self.pass(After(call.method)).await
    }
}

#[async_trait]
impl Wrapper<MemorySink<u64>> for Stepper {
    async fn verify_committed(
        &self,
        inner: &MemorySink<u64>,
        txn: &TxnContext,
        _: Option<&MemoryHandle>,
    ) -> Result<(), SinkError> {
        self.pass(Verify).await?;
        let is_committed = inner.with_contents(|contents| contents.is_committed(txn));
        if is_committed { Ok(()) } else { Err(SinkError::lost("the rows are missing")) }
    }
}

/// A running copy of the job.
struct Run {
    steps: mpsc::UnboundedReceiver<(Step, oneshot::Sender<()>)>,
    held: Option<oneshot::Sender<()>>,
    job: JoinHandle<Result<Summary, RunError>>,
}

impl Run {
    /// Holds the job at the next such step. Returns `false` if it ends first.
    async fn reaches(&mut self, wanted: Step) -> bool {
        self.held = None;
        while let Some((step, hold)) = self.steps.recv().await {
            if step == wanted {
                self.held = Some(hold);
                return true;
            }
        }
        false
    }

    async fn through(&mut self, steps: &[Step]) {
        for step in steps {
            assert!(self.reaches(*step).await, "the job ended before {step:?}");
        }
    }

    async fn finish(self) -> Result<Summary, RunError> {
        drop((self.steps, self.held));
        self.job.await.unwrap()
    }
}

/// A destination with the row 0, and the state directory `first` of the job that has written it.
struct Destination {
    sink: MemorySink<u64>,
    dir: TempDir,
}

impl Destination {
    async fn new(is_direct: bool) -> Self {
        let sink = MemorySink::default().direct_commit(is_direct);
        let destination = Self { sink, dir: tempfile::tempdir().unwrap() };
        destination.start("first", 1).finish().await.unwrap();
        destination
    }

    /// Starts a job that writes the rows below `end` in one commit.
    fn start(&self, state: impl AsRef<Path>, end: u64) -> Run {
        let (sender, steps) = mpsc::unbounded_channel();
        let stepper = Stepper(sender);
        let job = Job::named("load")
            .source(CustomSource::new(Numbers::below(end, Kind::Rewinds)))
            .sink(Wrapped::new(self.sink.clone().hooks(stepper.clone()), stepper))
            .checkpoint_interval(Duration::from_secs(3600))
            .stop_on_signals(false)
            .state_dir(self.dir.path().join(state));
        Run { steps, held: None, job: tokio::spawn(job.run()) }
    }

    /// Creates the state directory `second`.
    fn copy_state(&self) {
        copy_dir(&self.dir.path().join("first"), &self.dir.path().join("second"));
    }

    async fn keys(&self) -> Vec<String> {
        self.sink.claims(&"load".parse().unwrap())[0].store().list().await.unwrap()
    }
}

#[tokio::test]
async fn a_newcomer_deletes_other_claims_and_then_lists_staged_data_before_the_records() {
    let destination = Destination::new(false).await;
    destination.copy_state();
    let mut second = destination.start("second", 2);
    second.through(&[After(SinkMethod::ListStaged), Verify]).await;
    // The first check precedes the decision, and the second precedes the commit record.
    let mut first = destination.start("first", 2);
    first.through(&[After(SinkMethod::PreCommit), Verify, Verify]).await;
    let claim = destination.keys().await.into_iter().find(|key| key.starts_with("claim_")).unwrap();
    second.through(&[Before(SinkMethod::ListStaged)]).await;
    assert!(!destination.keys().await.contains(&claim));

    first.finish().await.unwrap();
    // Consumers remove the output, so only the records show it.
    let rows = destination.sink.with_contents(|contents| contents.committed.pop().unwrap().1);
    assert!(!second.reaches(Before(SinkMethod::Fence)).await, "the newcomer missed the commit");
    second.finish().await.unwrap_err();
    assert_eq!((rows, destination.sink.visible()), (vec![1], vec![0]));
}

#[tokio::test]
async fn a_writer_checks_its_claim_between_staging_and_the_decision() {
    let destination = Destination::new(false).await;
    destination.copy_state();
    let mut first = destination.start("first", 2);
    first.through(&[Before(SinkMethod::Begin)]).await;
    destination.start("second", 2).finish().await.unwrap();
    assert!(first.reaches(Before(SinkMethod::Abort)).await, "the transaction was decided");
    assert!(first.finish().await.unwrap_err().is_fenced());
    assert_eq!(destination.sink.visible(), [0, 1]);
}

#[tokio::test]
async fn a_newcomer_stops_at_the_record_of_an_open_direct_transaction() {
    let destination = Destination::new(true).await;
    destination.copy_state();
    let mut first = destination.start("first", 2);
    first.through(&[Before(SinkMethod::Decide)]).await;
    destination.start("second", 2).finish().await.unwrap_err();
    first.finish().await.unwrap();
    assert_eq!(destination.sink.visible(), [0, 1]);
}

#[tokio::test]
async fn a_direct_writer_checks_its_claim_again_after_writing_its_record() {
    let destination = Destination::new(true).await;
    destination.copy_state();
    let mut first = destination.start("first", 2);
    first.through(&[After(SinkMethod::PreCommit), Verify]).await;
    destination.start("second", 2).finish().await.unwrap();
    assert!(first.finish().await.unwrap_err().is_fenced());
    assert_eq!(destination.sink.visible(), [0, 1]);
}

#[tokio::test]
async fn a_copy_that_knows_an_announced_transaction_ends_it_before_it_writes() {
    let destination = Destination::new(true).await;
    let mut first = destination.start("first", 2);
    first.through(&[After(SinkMethod::PreCommit)]).await;
    destination.copy_state();
    first.through(&[Before(SinkMethod::Decide)]).await;
    destination.start("second", 2).finish().await.unwrap();
    first.finish().await.unwrap_err();
    assert_eq!(destination.sink.visible(), [0, 1]);
}

#[tokio::test]
async fn a_copy_that_has_lost_its_claim_does_not_ignore_a_late_record() {
    let destination = Destination::new(true).await;
    let mut first = destination.start("first", 2);
    first.through(&[After(SinkMethod::PreCommit)]).await;
    destination.copy_state();
    let unannounced = destination.sink.with_contents(|contents| contents.clone());
    first.through(&[Before(SinkMethod::Decide)]).await;

    // The second copy opens too early to see the record. The first one then takes its claim back and writes the record.
    let announced = destination.sink.with_contents(|contents| std::mem::replace(contents, unannounced));
    let mut second = destination.start("second", 2);
    second.through(&[After(SinkMethod::PreCommit)]).await;
    destination.sink.with_contents(|contents| {
        let mut replaced = std::mem::replace(contents, announced);
        contents.open.append(&mut replaced.open);
    });
    assert!(second.finish().await.unwrap_err().is_fenced());
    first.finish().await.unwrap();
    assert_eq!(destination.sink.visible(), [0, 1]);
}

#[tokio::test]
async fn the_records_of_a_predecessor_do_not_suffice_without_its_rows() {
    let destination = Destination::new(false).await;
    let mut run = destination.start("first", 2);
    run.through(&[After(SinkMethod::PreCommit)]).await;
    destination.sink.with_contents(|contents| contents.committed.clear());
    let error = run.finish().await.unwrap_err();
    assert!(error.to_string().contains("the rows are missing"), "{error}");
    assert_eq!(destination.sink.visible(), [0; 0]);
}

#[tokio::test]
async fn a_failover_during_a_commit_is_not_hidden_by_its_done_record() {
    let destination = Destination::new(false).await;
    let replica = destination.sink.with_contents(|contents| contents.clone());
    let keys = destination.keys().await;
    destination.start("first", 2).finish().await.unwrap();
    let mut run = destination.start("first", 3);
    run.through(&[After(SinkMethod::Commit)]).await;
    destination.sink.with_contents(|contents| *contents = replica);
    let error = run.finish().await.unwrap_err();
    assert!(error.to_string().contains("was restored or has failed over"), "{error}");
    assert_eq!(destination.keys().await, keys);
}

#[tokio::test]
async fn a_copy_that_fails_at_either_outcome_of_an_undecided_commit_takes_nothing_over() {
    for crashes in [false, true] {
        let (world, dir) = (World::start().await, tempfile::tempdir().unwrap());
        let sink = MemorySink::<u64>::default().direct_commit(true);
        std::fs::write(dir.path().join("in"), "0\n1\n2\n").unwrap();
        let job = |input: &str, sink: MemorySink<u64>| {
            let job = Job::named("load").source(JsonLinesSource::<u64>::new(dir.path().join(input))).sink(sink);
            job.checkpoint_records(1).stop_on_signals(false).coordinator_api(world.api())
        };
        let (sender, steps) = mpsc::unbounded_channel();
        let mut healthy =
            Run { steps, held: None, job: tokio::spawn(job("in", sink.clone().hooks(Stepper(sender))).run()) };
        healthy.through(&[After(SinkMethod::Decide), After(SinkMethod::Decide)]).await;

        let error = job("missing", sink.clone()).run().await.unwrap_err().to_string();
        assert!(error.contains("missing"), "{error}");
        if crashes {
            healthy.job.abort();
            job("in", sink.clone()).run().await.unwrap();
        } else {
            healthy.finish().await.unwrap();
        }
        assert_eq!(sink.visible(), [0, 1, 2]);
    }
}
