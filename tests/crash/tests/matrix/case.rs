//! One job that is struck again and again, and then checked.
//!
//! The job's processes share one output, and the input grows whenever the job runs out of it. A kill therefore costs one
//! process start, and slow readers run once per case.

use std::{
    fmt,
    ops::Range,
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::Duration,
};

use ratified::Committed;
use ratified_crash::{
    Ended, Life, RECOVERY,
    check::{compare, read_files, staged_files},
    coordinator::CoordinatorProcess,
    job::{Api, COPY, Connector, JobSpec, LETTERS, OUT, Row},
};
use ratified_servers::tally;
use serde_json::Value;
use tempfile::TempDir;

use crate::changes::{Steps, copy_dir, remove_dir};

const PROGRAM: &str = env!("CARGO_BIN_EXE_crash-job");
const FENCED: [&str; 2] = ["was opened by a newer owner", "was superseded by attempt"];

/// A connector's servers and its independent reader.
pub(crate) trait Destination {
    fn connector(&self) -> Connector;

    /// Steps of the output sink that a job must pass, in their order. The last one is inside the commit.
    fn steps(&self) -> &[&str];

    /// Whether a `Job::named` commits directly.
    fn decides(&self) -> bool {
        false
    }

    /// Creates the tables or topics of a new job.
    fn create(&self, _job: &JobSpec) {}

    /// Adds the inputs from `first` on to a source outside the job.
    fn supply(&self, _job: &JobSpec, _first: u64) {}

    /// The visible rows of a part, in the order of their commits.
    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row>;

    /// Staged data, apart from files in the directories `staged` and `.staged`.
    fn leftovers(&self, _job: &JobSpec) -> Vec<String> {
        Vec::new()
    }

    /// Whether only the sink itself can list its staged data.
    fn hides_staging(&self) -> bool {
        false
    }

    /// Whether the server stops a replaced job from staging rows.
    fn fences_writers(&self) -> bool {
        false
    }

    /// Whether this run can afford [`restore`](Self::restore).
    fn can_restore(&self) -> bool {
        true
    }

    /// Whether a backup taken during a commit has the staged data too.
    fn backs_up_staged_data(&self) -> bool {
        true
    }

    /// Saves the output and the dead letters. The defaults of these three methods are for local directories.
    fn back_up(&mut self, job: &JobSpec) {
        [OUT, LETTERS].iter().for_each(|part| copy_dir(&job.dir.join(part), &backup(job).join(part)));
    }

    /// Returns to the last backup.
    fn restore(&mut self, job: &JobSpec) {
        [OUT, LETTERS].iter().for_each(|part| copy_dir(&backup(job).join(part), &job.dir.join(part)));
    }

    /// Replaces the output and the dead letters with empty ones.
    fn recreate(&mut self, job: &JobSpec) {
        [OUT, LETTERS].iter().for_each(|part| remove_dir(&job.dir.join(part)));
    }

    /// Kills the server, calls `meanwhile`, and restarts the server.
    fn crash(&mut self, _meanwhile: &mut dyn FnMut()) {
        panic!("{:?} has no server to kill", self.connector());
    }
}

/// The directory for a job's backup. It is outside the job's own, which must end without staged files.
pub(crate) fn backup(job: &JobSpec) -> PathBuf {
    job.dir.with_file_name("backup")
}

/// What happens while the job is held at a point.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Fault {
    #[default]
    KillJob,
    KillCoordinator,
    KillJobAndCoordinator,
    KillServer,
    KillJobAndServer,
    /// The job is suspended, a successor on another host finishes the input, and the job wakes up.
    Zombie,
}

impl Fault {
    fn kills_job(self) -> bool {
        matches!(self, Self::KillJob | Self::KillJobAndCoordinator | Self::KillJobAndServer)
    }
}

/// A broken guarantee. Canaries expect one; other tests return it.
pub(crate) struct Failure(pub(crate) String);

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(crate) type Checked<T = ()> = Result<T, Failure>;

/// Runs a future from synchronous test code.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

/// A destination and a coordinator, which the cases of a test share.
pub(crate) struct Harness<D> {
    pub(crate) destination: D,
    coordinator: CoordinatorProcess,
    dir: TempDir,
}

impl<D: Destination> Harness<D> {
    pub(crate) fn new(destination: D) -> Self {
        let dir = TempDir::new().unwrap();
        let coordinator = CoordinatorProcess::start(Path::new(PROGRAM), dir.path()).unwrap();
        Self { destination, coordinator, dir }
    }

    /// A new job without input. If the API has dead letters, each transaction has both kinds.
    pub(crate) fn case(&mut self, api: Api) -> Case<'_, D> {
        // Tests share the Kafka broker, both across processes and within one.
        static CASES: AtomicU32 = AtomicU32::new(0);
        let name = format!("job{}n{:04}", process::id(), CASES.fetch_add(1, Ordering::Relaxed));
        let job = JobSpec::new(PROGRAM, api, format!("http://{}", self.coordinator.address()), self.dir.path(), &name);
        let (connector, bad_every) = (self.destination.connector(), api.has_dead_letters().then_some(10));
        let traces_claims = connector == Connector::Files || Steps::affordable() == Steps::Every;
        let job = JobSpec { connector, bad_every, traces_claims, records: 0, ..job };
        self.destination.create(&job);
        let (replays, history, omitted, repeated, redriven) = Default::default();
        Case { harness: self, job, replays, history, omitted, repeated, redriven, has_input: false }
    }
}

pub(crate) struct Case<'a, D> {
    pub(crate) harness: &'a mut Harness<D>,
    /// The next process runs this job, so a test may change it between two strikes.
    pub(crate) job: JobSpec,
    /// The results of all commits that a process applied for its predecessor.
    pub(crate) replays: Vec<Committed>,
    pub(crate) history: Vec<String>,
    /// The inputs that a command gives up.
    pub(crate) omitted: Range<u64>,
    /// The inputs that a command has the job write a second time.
    pub(crate) repeated: Range<u64>,
    /// The inputs that `redrive` adds.
    pub(crate) redriven: Vec<u64>,
    has_input: bool,
}

impl<D: Destination> Case<'_, D> {
    pub(crate) fn is_direct(&self) -> bool {
        self.harness.destination.decides() && matches!(self.job.api, Api::Named | Api::Stateful)
    }

    /// Adds input for this many transactions.
    pub(crate) fn extend(&mut self, txns: u64) {
        let first = self.job.records;
        self.job.records += txns * self.job.per_txn;
        self.harness.destination.supply(&self.job, first);
        self.has_input = true;
    }

    /// The transactions in which a job passes each of its points twice. The engine skips some steps of a checkpoint.
    pub(crate) fn enough_txns(&self) -> u64 {
        if self.job.api == Api::Engine { 5 } else { 3 }
    }

    /// Kills the job at the `nth` pass of a point, and returns the points that it passed.
    pub(crate) fn kill_at(&mut self, point: &str, nth: u32) -> Checked<Vec<String>> {
        self.strike(point, nth, None, Fault::KillJob)
    }

    /// Runs the job to the `nth` pass of a point, lets it continue for `delay`, and injects the fault.
    pub(crate) fn strike(
        &mut self,
        point: &str,
        nth: u32,
        delay: Option<Duration>,
        fault: Fault,
    ) -> Checked<Vec<String>> {
        self.history.push(format!("{fault:?} at {point} #{nth}"));
        // A job that survives reads all of its input.
        let mut life = self.run_to(point, nth, if fault.kills_job() { 6 } else { self.enough_txns() })?;
        if let Some(delay) = delay {
            life.resume();
            thread::sleep(delay);
        }
        let mut release = || if fault.kills_job() { _ = life.kill() } else { life.resume() };
        match fault {
            Fault::KillJob => release(),
            Fault::KillServer | Fault::KillJobAndServer => self.harness.destination.crash(&mut release),
            Fault::KillCoordinator | Fault::KillJobAndCoordinator => {
                assert!(self.harness.coordinator.kill().unwrap(), "the coordinator had exited");
                tally::fault("SIGKILL coordinator");
                release();
                self.harness.coordinator.start_again().unwrap();
            }
            Fault::Zombie => return self.replace(life.suspended()),
        }
        // Only `Job::named` restarts by itself after it has lost staged rows with the server.
        let may_fail = fault == Fault::KillServer && !matches!(self.job.api, Api::Named | Api::Stateful);
        if !fault.kills_job() {
            self.has_input = life.wait() == Ended::Failed;
            self.require(may_fail || !self.has_input, || format!("the job failed\n{}", life.log()))?;
        }
        Ok(self.record(life))
    }

    fn run_to(&mut self, point: &str, nth: u32, txns: u64) -> Checked<Life> {
        if !self.has_input {
            self.extend(txns);
        }
        for _ in 0..2 {
            let mut life = self.job.held_at(point, nth).start();
            let Err(ended) = life.until_held() else { return Ok(life) };
            self.require(ended == Ended::Finished, || format!("the job failed\n{}", life.log()))?;
            // More input would not repeat the recovery.
            self.require(!point.starts_with(RECOVERY), || format!("the job only passed {:?}", life.trace))?;
            self.record(life);
            self.extend(6);
        }
        Err(self.failure(&format!("the job does not pass {point} {nth} times")))
    }

    fn replace(&mut self, mut zombie: Life) -> Checked<Vec<String>> {
        self.job = self.job.on_another_host();
        self.finish()?;
        let (outcomes, passed, logged) = (self.outcomes(), zombie.trace.len(), zombie.log().len());
        zombie.resume();
        let (ended, log) = (zombie.wait(), zombie.log().split_off(logged));
        let fences_writers = self.harness.destination.fences_writers();
        // An engine may first notice that the server closed its session.
        let is_fenced = FENCED.iter().any(|why| log.contains(why)) || (fences_writers && self.job.api == Api::Engine);
        // If all of its commits were decided, it only repeats what the successor did.
        let had_work = zombie.trace[passed - 1..].iter().any(|point| point == "pre-committed");
        let is_right = if ended == Ended::Failed { is_fenced } else { !had_work };
        self.require(is_right, || format!("the zombie was not fenced, but {ended:?}\n{log}"))?;
        self.require(self.outcomes() == outcomes, || "the zombie changed the successor's outcomes".to_owned())?;
        if fences_writers {
            self.check_leftovers()?;
        }
        Ok(self.record(zombie))
    }

    fn outcomes(&self) -> Vec<(Value, Value)> {
        let url = format!("{}/v1/preserver/{}", self.job.url, self.job.client());
        let kept: Value = block_on(async { reqwest::get(url).await?.json().await }).unwrap();
        kept["outcomes"].as_array().unwrap().iter().map(|txn| (txn["txnId"].clone(), txn["outcome"].clone())).collect()
    }

    /// Runs the job to the end of its input, and returns the points that it passed.
    pub(crate) fn finish(&mut self) -> Checked<Vec<String>> {
        let mut life = self.job.start();
        let ended = life.wait();
        self.require(ended == Ended::Finished, || format!("the job failed\n{}", life.log()))?;
        self.has_input = false;
        Ok(self.record(life))
    }

    /// Finishes the job and checks it: every row once, every dead letter once, nothing staged or unfinished.
    pub(crate) fn verify(&mut self) -> Checked {
        self.finish()?;
        self.check_rows(OUT)?;
        if self.job.is_composite {
            self.check_rows(COPY)?;
        }
        if !self.job.expected(LETTERS).is_empty() {
            self.check_rows(LETTERS)?;
        }
        self.check_leftovers()?;
        let unfinished = if self.job.state_dir.is_some() { 0 } else { block_on(self.job.unfinished()).unwrap() };
        self.require(unfinished == 0, || format!("the coordinator has {unfinished} unfinished transactions"))?;
        // A restart aborts whatever the sink lists as staged.
        let has_aborted =
            self.harness.destination.hides_staging() && self.finish()?.iter().any(|point| point.ends_with(".abort"));
        self.require(!has_aborted, || "still staged: a restart found a transaction to abort".to_owned())
    }

    pub(crate) fn read(&self, part: &str) -> Vec<Row> {
        if part == COPY { read_files(&self.job.dir.join(COPY)) } else { self.harness.destination.read(&self.job, part) }
    }

    pub(crate) fn check_rows(&self, part: &str) -> Checked {
        let mut found = self.read(part);
        if part == LETTERS {
            // Within a transaction, dead letters have no order.
            found.sort_by_key(|row| row.n);
        }
        let mut expected = self.job.expected(part);
        expected.retain(|row| !self.omitted.contains(&row.n));
        expected.extend(self.redriven.iter().filter(|_| part == OUT).map(|n| Row::new(*n)));
        for row in expected.iter().filter(|row| self.repeated.contains(&row.n)) {
            // Without its first copy, a row that was not repeated counts as lost.
            found.iter().position(|other| other == row).map(|first| found.remove(first));
        }
        compare(&expected, &found).map_err(|why| self.failure(&format!("{part}: {why}")))
    }

    fn check_leftovers(&self) -> Checked {
        let (files, others) = (staged_files(&self.job.dir), self.harness.destination.leftovers(&self.job));
        self.require(files.is_empty() && others.is_empty(), || format!("still staged: {files:?} {others:?}"))
    }

    pub(crate) fn require(&self, holds: bool, otherwise: impl FnOnce() -> String) -> Checked {
        if holds { Ok(()) } else { Err(self.failure(&otherwise())) }
    }

    pub(crate) fn failure(&self, what: &str) -> Failure {
        let JobSpec { api, connector, is_composite, .. } = &self.job;
        Failure(format!("{what}\n{connector:?}, {api:?}, composite: {is_composite}, after {:#?}", self.history))
    }

    fn record(&mut self, mut life: Life) -> Vec<String> {
        self.replays.append(&mut life.replays);
        std::mem::take(&mut life.trace)
    }
}
