//! Tests a user's job in memory: with a crash at each step of each commit, it must write what an uninterrupted run
//! writes.

use std::{
    fmt::Debug,
    sync::atomic::{AtomicU32, Ordering::SeqCst},
};

use async_trait::async_trait;
use tempfile::TempDir;

use super::named::DynJob;
use crate::{
    api::CoordinatorApi,
    caller_loop::EmbeddedCoordinator,
    commit::Point,
    error::SinkError,
    job::{
        DeadLetter, DeadLetterBudget, JobBuilder, JobSource, RunError, StateDirectory, StopHandle, Summary,
        run::launch::{EmbeddedLauncher, Process},
    },
    testkit::{MemoryHooks, MemorySink, SinkCall},
};

/// The number of checkpoints into which the input is cut, at most.
const CHECKPOINTS: u64 = 12;
/// The same for the run in which each start commits exactly once. Hidden state may show between any two inputs.
const FINE_CHECKPOINTS: u64 = 500;
/// A job that needs more starts than this beyond its checkpoints makes no progress.
const SPARE_STARTS: u64 = 240;
const MAX_SHOWN: usize = 5;

/// A step at which every process of one run crashes.
#[derive(Debug, Clone, Copy)]
struct Crash {
    point: Point,
    is_direct: bool,
    /// A crash there loses the transaction, so a restarted job may pass the point once.
    is_undecided: bool,
}

const CRASHES: [Crash; 7] = [
    Crash { point: Point::Begun, is_direct: false, is_undecided: true },
    Crash { point: Point::PreCommitted, is_direct: false, is_undecided: true },
    Crash { point: Point::Decided, is_direct: false, is_undecided: false },
    Crash { point: Point::Applied, is_direct: false, is_undecided: false },
    Crash { point: Point::Acked, is_direct: false, is_undecided: false },
    Crash { point: Point::Prepared, is_direct: true, is_undecided: true },
    Crash { point: Point::LocallyCommitted, is_direct: true, is_undecided: false },
];

/// What a job has written.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct JobOutput<R> {
    /// The records, in the order of their commits.
    pub records: Vec<R>,
    /// The inputs that were unreadable or rejected.
    pub dead_letters: Vec<DeadLetter>,
}

/// The implementation of `ratified::testkit::check_job`, which documents it.
///
/// # Errors
/// The job failed, or wrote something else after a crash.
pub async fn check_job_with<J, R>(
    launcher: EmbeddedLauncher,
    build: impl Fn(MemorySink<R>) -> JobBuilder<J, MemorySink<R>>,
) -> Result<JobOutput<R>, RunError>
where
    J: JobSource,
    R: Clone + PartialEq + Debug + Send + 'static,
{
    let run = Run::start(launcher, false).await?;
    let inputs = run.job(&build, &StopHandle::default()).run().await?.records_in;
    let expected = run.finish().await?;
    for crash in CRASHES {
        let run = Run::start(launcher, crash.is_direct).await?;
        run.crash_repeatedly(&build, crash, inputs).await?;
        let found = run.finish().await?;
        let contents = |output: &JobOutput<R>| -> Vec<String> {
            output.dead_letters.iter().map(|letter| letter.content.clone()).collect()
        };
        compare(crash, "records", &expected.records, &found.records)?;
        compare(crash, "dead letters", &contents(&expected), &contents(&found))?;
    }
    Ok(expected)
}

/// A coordinator and a destination that outlive the job's processes.
struct Run<R> {
    coordinator: CoordinatorApi,
    embedded: EmbeddedCoordinator,
    output: MemorySink<R>,
    letters: MemorySink<DeadLetter>,
    dir: TempDir,
}

impl<R: Clone + Send + 'static> Run<R> {
    async fn start(launcher: EmbeddedLauncher, is_direct: bool) -> Result<Self, RunError> {
        let dir = TempDir::new().map_err(|error| RunError::setup(format!("cannot create a directory: {error}")))?;
        let mut process =
            Process { state_dir: Some(dir.path().into()), launcher: Some(launcher), ..Process::default() };
        let (coordinator, embedded) = process.launch().await?;
        Ok(Self {
            coordinator,
            embedded,
            output: MemorySink::new().direct_commit(is_direct),
            letters: MemorySink::new(),
            dir,
        })
    }

    fn job<J: JobSource>(
        &self,
        build: impl Fn(MemorySink<R>) -> JobBuilder<J, MemorySink<R>>,
        crashed: &StopHandle,
    ) -> DynJob {
        let mut job = build(self.output.clone().hooks(Halt(crashed.clone())))
            .dead_letters(self.letters.clone().hooks(Halt(crashed.clone())))
            .dead_letter_budget(DeadLetterBudget::unlimited())
            .coordinator_api(self.coordinator.clone())
            .state_store(StateDirectory::new(self.dir.path().join("state")))
            .stop_on_signals(false)
            .job;
        job.process.state_dir = None;
        job.process.is_in_destination = false;
        job.process.service = None;
        job.settings.is_standby = false;
        job.settings.config.has_periodic_ticks = false;
        job
    }

    async fn crash_repeatedly<J: JobSource>(
        &self,
        build: &impl Fn(MemorySink<R>) -> JobBuilder<J, MemorySink<R>>,
        crash: Crash,
        inputs: u64,
    ) -> Result<Summary, RunError> {
        let checkpoints = if crash.point == Point::PreCommitted { FINE_CHECKPOINTS } else { CHECKPOINTS };
        let checkpoint_records = inputs.div_ceil(checkpoints);
        let max_starts = checkpoints + SPARE_STARTS;
        for start in 0..max_starts {
            let crashed = StopHandle::default();
            let mut job = self.job(build, &crashed);
            job.settings.config.set_checkpoint_records(checkpoint_records);
            let passes = if crash.is_undecided && start > 0 { 1 } else { 0 };
            if let Some(result) = run_until(job, crash.point, passes, crashed).await {
                return result;
            }
        }
        Err(RunError::setup(format!(
            "the job did not finish in {max_starts} starts with crashes at {:?}; check that its source ends, and that \
             it resumes from its position",
            crash.point
        )))
    }

    async fn finish(self) -> Result<JobOutput<R>, RunError> {
        self.embedded.shut_down().await.map_err(RunError::setup)?;
        Ok(JobOutput { records: self.output.visible(), dead_letters: self.letters.visible() })
    }
}

/// Drops the job when it reaches `point` after this many passes. Returns its result if it ends first.
async fn run_until(
    mut job: DynJob,
    point: Point,
    passes: u32,
    crashed: StopHandle,
) -> Option<Result<Summary, RunError>> {
    let crash = crashed.clone();
    let seen = AtomicU32::new(0);
    job.process.sink_options.push(Box::new(move |options| {
        options.on_point(move |passed| {
            if passed == point && seen.fetch_add(1, SeqCst) == passes {
                crash.stop();
            }
        })
    }));
    tokio::select! {
        biased;
        () = crashed.stopped() => None,
        result = job.run() => Some(result),
    }
}

/// Keeps the tasks of a crashed job from reaching the sink before they are dropped.
struct Halt(StopHandle);

#[async_trait]
impl<R> MemoryHooks<R> for Halt {
    async fn before(&self, _: SinkCall<'_>) -> Result<(), SinkError> {
        if self.0.is_stopped() { std::future::pending().await } else { Ok(()) }
    }
}

/// Ignores the order, which a hash map in a state may change.
fn compare<T: PartialEq + Debug>(crash: Crash, noun: &str, expected: &[T], found: &[T]) -> Result<(), RunError> {
    let common = expected.iter().zip(found).take_while(|(expected, found)| expected == found).count();
    let mut missing: Vec<_> = expected.iter().skip(common).collect();
    let mut extra = Vec::new();
    for record in found.iter().skip(common) {
        match missing.iter().position(|other| *other == record) {
            Some(index) => drop(missing.remove(index)),
            None => extra.push(record),
        }
    }
    if missing.is_empty() && extra.is_empty() {
        return Ok(());
    }
    let shown = |records: &[&T]| format!("{} {:?}", records.len(), records.get(..MAX_SHOWN).unwrap_or(records));
    Err(RunError::setup(format!(
        "after crashes at {:?}, the job's {noun} differ from those of an uninterrupted run. Missing: {}. Unexpected: \
         {}. Keep counters, caches and other state in a `stateful` step, and keep clocks and random numbers out of the \
         output",
        crash.point,
        shown(&missing),
        shown(&extra)
    )))
}
