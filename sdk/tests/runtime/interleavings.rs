//! A second copy or a failover strikes between two particular steps of a job. The destination checks no epoch, so only
//! the job's claim and commit records protect it.

use std::{path::Path, time::Duration};

use async_trait::async_trait;
use ratified::{
    RuntimeError, SinkCommitter as _, SinkError, TxnContext,
    author::{Wrapped, Wrapper},
    job::{Command, CommandOptions, DeadLetter, JobError, JobInput, JobSource, Summary},
    prelude::*,
    spi::{JobHooks, MemoryHandle, Runner, SplitPositions, StoredPosition},
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};
use tempfile::TempDir;
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

use self::Step::{After, Before, Verified, Verify};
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
    /// The sink has found the commit, and the job has yet to act on that.
    Verified,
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
        if is_committed { self.pass(Verified).await } else { Err(SinkError::lost("the rows are missing")) }
    }
}

/// A running copy of the job.
struct Run {
    steps: mpsc::UnboundedReceiver<(Step, oneshot::Sender<()>)>,
    held: Option<oneshot::Sender<()>>,
    job: JoinHandle<Result<Summary, RunError>>,
}

impl Run {
    /// Starts a job on a sink that reports its steps.
    fn start<F>(sink: &MemorySink<u64>, run: impl FnOnce(MemorySink<u64>) -> F) -> Self
    where
        F: Future<Output = Result<Summary, RunError>> + Send + 'static,
    {
        let (sender, steps) = mpsc::unbounded_channel();
        Self { steps, held: None, job: tokio::spawn(run(sink.clone().hooks(Stepper(sender)))) }
    }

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
async fn a_commit_that_a_failover_undoes_between_two_checks_is_published_again() {
    let destination = Destination::new(false).await;
    let mut run = destination.start("first", 2);
    run.through(&[Before(SinkMethod::Commit)]).await;
    let replica = destination.sink.with_contents(|contents| contents.clone());
    run.finish().await.unwrap();

    // The listing shows that commit as done, and the replica then lacks its rows.
    let mut run = destination.start("first", 3);
    run.through(&[After(SinkMethod::PreCommit), Verify]).await;
    destination.sink.with_contents(|contents| {
        let mut primary = std::mem::replace(contents, replica);
        contents.staged.append(&mut primary.staged);
    });
    run.finish().await.unwrap();
    assert_eq!(destination.sink.visible(), [0, 1, 2]);
}

#[tokio::test]
async fn a_second_failover_that_undoes_a_repeated_commit_leaves_no_gap() {
    let destination = Destination::new(false).await;
    let mut run = destination.start("first", 2);
    run.through(&[Before(SinkMethod::Commit)]).await;
    let mut replica = destination.sink.with_contents(|contents| contents.clone());
    run.finish().await.unwrap();

    // The first failover comes after the next decision, so that only the checks of publishing follow.
    let mut run = destination.start("first", 3);
    run.through(&[After(SinkMethod::PreCommit), Verified]).await;
    destination.sink.with_contents(|contents| {
        replica.staged.append(&mut contents.staged);
        *contents = replica.clone();
    });
    run.through(&[Before(SinkMethod::Commit)]).await;
    let replica = destination.sink.with_contents(|contents| contents.clone());
    run.through(&[Verified]).await;
    destination.sink.with_contents(|contents| *contents = replica);
    run.finish().await.unwrap();
    assert_eq!(destination.sink.visible(), [0, 1, 2]);
}

#[tokio::test]
async fn a_copy_that_fails_at_either_outcome_of_an_undecided_commit_takes_nothing_over() {
    for crashes in [false, true] {
        let world = World::start().await;
        let dir = tempfile::tempdir().unwrap();
        let sink = MemorySink::<u64>::default().direct_commit(true);
        std::fs::write(dir.path().join("in"), "0\n1\n2\n").unwrap();
        let job = |input: &str, sink: MemorySink<u64>| {
            let job = Job::named("load").source(JsonLinesSource::<u64>::new(dir.path().join(input))).sink(sink);
            job.checkpoint_records(1).stop_on_signals(false).coordinator_api(world.api())
        };
        let mut healthy = Run::start(&sink, |sink| job("in", sink).run());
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

#[tokio::test]
async fn a_direct_commit_record_is_settled_only_if_it_follows_the_newest_head() {
    let sink = MemorySink::<u64>::default().direct_commit(true);
    let job = |end, sink| {
        let job = Job::named("load").source(CustomSource::new(Numbers::below(end, Kind::Rewinds))).sink(sink);
        job.checkpoint_interval(Duration::from_secs(3600)).stop_on_signals(false).state_in_destination()
    };
    let pending = async || {
        let status = job(2, sink.clone()).execute(Command::Status, CommandOptions::default()).await.unwrap();
        status.clients[0].pending
    };
    job(1, sink.clone()).run().await.unwrap();
    let mut frozen = Run::start(&sink, |sink| job(2, sink).run());
    frozen.through(&[Before(SinkMethod::Decide)]).await;
    let claims = sink.claims(&"load".parse().unwrap()).remove(0);
    let keys = claims.store().list().await.unwrap();
    let key = keys.iter().filter(|key| key.starts_with("commit_")).max().unwrap();
    let record = claims.store().get(key).await.unwrap().unwrap();
    assert_eq!(pending().await, 1);

    let mut successor = Run::start(&sink, |sink| job(1, sink).run());
    successor.through(&[After(SinkMethod::Settle)]).await;
    successor.finish().await.unwrap();
    frozen.job.abort();
    // The record arrives only now. It has a later checkpoint than the successor's head, but an earlier epoch.
    claims.store().put(key, &record).await.unwrap();
    assert_eq!(pending().await, 0);
    job(2, sink.clone()).run().await.unwrap();
    assert_eq!(sink.visible(), [0, 1]);
}

/// A partitioned source that only hands out its access to the positions.
struct PositionsOnly(oneshot::Sender<SplitPositions>);

impl JobSource for PositionsOnly {
    type Source = Numbers;
    type Value = u64;

    fn value(record: u64) -> Result<u64, DeadLetter> {
        Ok(record)
    }

    fn value_ref(record: &u64) -> Option<&u64> {
        Some(record)
    }

    fn dead_letter(record: &u64, reason: String) -> DeadLetter {
        CustomSource::<Numbers>::dead_letter(record, reason)
    }

    fn into_input(self) -> JobInput<Self::Source> {
        self.hooked()
    }
}

#[async_trait]
impl JobHooks for PositionsOnly {
    async fn run(self, job: Runner<Numbers>) -> Result<(), JobError> {
        self.0.send(job.positions("mover".to_owned().try_into().unwrap())).unwrap();
        std::future::pending().await
    }
}

/// The job `load` on a shared coordinator, and another process that moves its position.
struct Partition {
    world: World,
    sink: MemorySink<u64>,
    positions: SplitPositions,
}

impl Partition {
    /// The job has written the row 0.
    async fn new(is_direct: bool) -> Self {
        let world = World::start().await;
        let sink = MemorySink::default().direct_commit(is_direct);
        let (sender, positions) = oneshot::channel();
        let mover = Job::named("mover").source(PositionsOnly(sender)).sink(sink.clone());
        tokio::spawn(mover.stop_on_signals(false).coordinator_api(world.api()).run());
        let partition = Self { world, sink, positions: positions.await.unwrap() };
        partition.start(1).finish().await.unwrap();
        partition
    }

    fn start(&self, end: u64) -> Run {
        Run::start(&self.sink, |sink| {
            let job = Job::named("load").source(CustomSource::new(Numbers::below(end, Kind::Rewinds))).sink(sink);
            let job = job.checkpoint_interval(Duration::from_secs(3600)).stop_on_signals(false);
            job.coordinator_api(self.world.api()).run()
        })
    }

    async fn read(&self) -> StoredPosition<u64> {
        self.positions.read(&"load".parse().unwrap()).await.unwrap()
    }

    async fn is_replacement_rejected(&self, seen: &StoredPosition<u64>, position: u64) -> bool {
        let replaced = self.positions.replace(seen, position, "moved").await;
        matches!(replaced, Err(JobError::Runtime(RuntimeError::Contended { .. })))
    }
}

#[tokio::test]
async fn a_position_is_replaced_only_once_the_unfinished_transaction_is_recovered() {
    // The transaction is open, decided and unpublished, undecided, or committed without the coordinator's knowledge.
    let cases = [
        (false, After(SinkMethod::PreCommit), 1),
        (false, Before(SinkMethod::Commit), 2),
        (true, Before(SinkMethod::Decide), 1),
        (true, After(SinkMethod::Decide), 2),
    ];
    for (is_direct, step, recovered_position) in cases {
        let partition = Partition::new(is_direct).await;
        let mut owner = partition.start(2);
        owner.through(&[step]).await;
        let seen = partition.read().await;
        assert!(!seen.is_settled, "{step:?}");
        assert!(partition.is_replacement_rejected(&seen, 5).await, "{step:?}");

        let recovered = partition.positions.recover(&partition.read().await).await.unwrap();
        assert_eq!(recovered.position, Some(recovered_position), "{step:?}");
        partition.positions.replace(&recovered, 5, "moved").await.unwrap();
        partition.start(6).finish().await.unwrap();
        assert_eq!(partition.sink.visible(), Vec::from_iter((0..recovered_position).chain([5])), "{step:?}");
    }
}

#[tokio::test]
async fn a_position_is_not_replaced_if_its_owner_has_committed_since_it_was_read() {
    let partition = Partition::new(false).await;
    let mut owner = partition.start(2);
    owner.through(&[Before(SinkMethod::Begin)]).await;
    let seen = partition.read().await;
    owner.finish().await.unwrap();
    assert!(partition.is_replacement_rejected(&seen, 1).await);
    partition.start(3).finish().await.unwrap();
    assert_eq!(partition.sink.visible(), [0, 1, 2]);
}
