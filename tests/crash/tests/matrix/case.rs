//! A case is one job that suffers a series of faults, and whose output is then checked.
//!
//! The job's processes share one output, and the input grows whenever the job runs out of it. A kill therefore costs
//! one process start, and slow readers run once per case. A point is a named step at which a job can be held.

use std::{
    fmt,
    ops::Range,
    path::{Path, PathBuf},
    process,
    sync::atomic::{AtomicU32, Ordering},
};

use ratified_crash::{
    CrashTestError, Ended, JobProcess, RECOVERY,
    check::{compare, read_files, staged_files},
    coordinator::CoordinatorProcess,
    job::{Api, COPY, Connector, JobSpec, LETTERS, OUT, Row},
    plan::{Fault, Moment, PlannedFault},
    scenario::{self, Subject, Trial, is_error_exit},
};
use serde_json::Value;
use tempfile::TempDir;

use crate::{
    changes::{Steps, copy_dir, remove_dir},
    schedules::passes,
    wrong_copies::{WrongCopy, blocked, cloned},
};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_crash-job");
/// The transactions that are added when a job runs out of input. Any job passes each of its points three times in them.
const ROUND_TXNS: u64 = 6;
/// Consecutive transactions of a client get different sessions, and a restarted server is used at once.
pub(crate) const POOLER_SETTINGS: &str = "pool_mode = transaction\nserver_round_robin = 1\nserver_login_retry = 0";
const FENCED: [&str; 2] = ["was opened by a newer owner", "was superseded by attempt"];

/// Whether jobs reach PostgreSQL through PgBouncer in transaction mode, where their sink supports that.
pub(crate) fn has_pooler() -> bool {
    std::env::var_os("TEST_POOLER").is_some()
}

/// A connector's servers and its independent reader.
pub(crate) trait Destination {
    fn connector(&self) -> Connector;

    /// Steps of the output sink that a job must pass, in their order. The last one is inside the commit.
    fn steps(&self) -> &[&str];

    /// Whether a named job or sink commits directly.
    fn decides(&self) -> bool {
        false
    }

    /// Whether dead letters can join the transaction of a direct commit.
    fn joins_letters(&self) -> bool {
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

    /// Whether a running job keeps its old view of a restored destination. Only its next start can tell what was lost.
    fn keeps_old_view(&self) -> bool {
        false
    }

    /// Applies a remedy that the error gives for the destination itself. Returns `false` if it gives none.
    fn repair(&self, _job: &JobSpec, _error: &str) -> bool {
        false
    }

    /// Removes the staged data of an abandoned sink name, before the output is recreated.
    fn discard_staged(&self, job: &JobSpec) {
        ["staged", OUT].iter().for_each(|spool| remove_dir(&job.dir.join(spool)));
    }

    /// Replaces the output and the dead letters with empty ones.
    fn recreate(&mut self, job: &JobSpec) {
        [OUT, LETTERS].iter().for_each(|part| remove_dir(&job.dir.join(part)));
    }

    /// Copies of a running job that cannot replace it, each with its mistake.
    fn wrong_copies(&mut self, job: &JobSpec) -> Vec<WrongCopy> {
        vec![cloned(job), blocked(job)]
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

/// A broken guarantee. A canary, which tests a deliberately broken sink, expects one. Other tests return it.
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
    /// The API that the change matrix runs.
    pub(crate) changed_api: Api,
    /// Whether new jobs keep their state in the destination.
    pub(crate) has_no_disk: bool,
    /// Whether new jobs stage their dead letters, although those could join the output's transaction.
    pub(crate) stages_letters: bool,
    coordinator: CoordinatorProcess,
    dir: TempDir,
}

impl<D: Destination> Harness<D> {
    pub(crate) fn new(destination: D) -> Self {
        let dir = TempDir::new().unwrap();
        let coordinator = CoordinatorProcess::start(Path::new(PROGRAM), dir.path()).unwrap();
        Self { destination, changed_api: Api::Named, has_no_disk: false, stages_letters: false, coordinator, dir }
    }

    /// A new job without input. If the API has dead letters, each transaction has both kinds.
    pub(crate) fn case(&mut self, api: Api) -> Case<'_, D> {
        // Tests share the Kafka broker, both across processes and within one.
        static CASES: AtomicU32 = AtomicU32::new(0);
        let name = format!("job{}n{:04}", process::id(), CASES.fetch_add(1, Ordering::Relaxed));
        let job = JobSpec::new(PROGRAM, api, format!("http://{}", self.coordinator.address()), self.dir.path(), &name);
        let connector = self.destination.connector();
        let bad_every = api.has_dead_letters().then_some(10);
        let traces_claims = connector == Connector::Files || Steps::affordable() == Steps::Every;
        let has_no_disk = self.has_no_disk;
        let joins_letters = self.destination.joins_letters() && !self.stages_letters;
        let job = JobSpec { connector, bad_every, traces_claims, has_no_disk, joins_letters, records: 0, ..job };
        self.destination.create(&job);
        Case {
            harness: self,
            job,
            trial: Trial::default(),
            history: Vec::new(),
            omitted: 0..0,
            repeated: 0..0,
            redriven: Vec::new(),
            has_input: false,
        }
    }
}

pub(crate) struct Case<'a, D> {
    pub(crate) harness: &'a mut Harness<D>,
    /// The next process runs this job, so a test may change it between two faults.
    pub(crate) job: JobSpec,
    pub(crate) trial: Trial,
    pub(crate) history: Vec<String>,
    /// The inputs that a command gives up.
    pub(crate) omitted: Range<u64>,
    /// The inputs that a command has the job write a second time.
    pub(crate) repeated: Range<u64>,
    /// The inputs that `redrive` adds.
    pub(crate) redriven: Vec<u64>,
    has_input: bool,
}

impl<D: Destination> Subject for Case<'_, D> {
    fn trial(&mut self) -> &mut Trial {
        &mut self.trial
    }

    fn start_job(&mut self, hold: Option<(&str, u32)>) -> Result<JobProcess, CrashTestError> {
        Ok(hold.map_or_else(|| self.job.start(), |(point, nth)| self.job.held_at(point, nth).start()))
    }

    fn coordinator(&mut self) -> Option<&mut CoordinatorProcess> {
        (self.job.state_dir.is_none() && !self.job.has_no_disk).then_some(&mut self.harness.coordinator)
    }

    fn crash_server(&mut self, _server: usize, release: &mut dyn FnMut()) -> Result<(), CrashTestError> {
        self.harness.destination.crash(release);
        Ok(())
    }

    /// Only `Job::named` and the loop restart by themselves after they have lost staged rows with the server.
    fn may_exit_with_server(&self) -> bool {
        !matches!(self.job.api, Api::Named | Api::Stateful | Api::Loop)
    }

    fn checkpoint_setting(&self) -> &'static str {
        "JobSpec::per_txn"
    }

    fn begin_round(&mut self, _round: usize) -> Result<(), CrashTestError> {
        self.extend(ROUND_TXNS);
        Ok(())
    }

    /// The rounds share one output, which [`Case::verify`] checks.
    fn end_round(&mut self) -> Result<(), CrashTestError> {
        self.has_input = false;
        Ok(())
    }

    fn injected(&mut self, planned: &PlannedFault) {
        self.history.push(format!("{:?} {:?}", planned.fault, planned.moment));
    }
}

impl<D: Destination> Case<'_, D> {
    pub(crate) fn is_direct(&self) -> bool {
        self.harness.destination.decides() && matches!(self.job.api, Api::Named | Api::Stateful | Api::Loop)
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
        self.inject_at(point, nth, Fault::KillJob)?;
        Ok(self.last_trace())
    }

    /// Injects the fault at the `nth` pass of a point. A job that survives the fault finishes its input.
    pub(crate) fn inject_at(&mut self, point: &str, nth: u32, fault: Fault) -> Checked {
        if !self.has_input {
            self.extend(if fault.kills_job() { ROUND_TXNS } else { self.enough_txns() });
        }
        let planned = PlannedFault { moment: Moment::At { point: point.to_owned(), nth }, fault };
        if !self.run(|case| scenario::inject(case, &planned))? {
            // More input would not repeat the recovery.
            self.require(!point.starts_with(RECOVERY), || format!("no {point} in {:?}", self.last_trace()))?;
            self.extend(ROUND_TXNS);
            let is_injected = self.run(|case| scenario::inject(case, &planned))?;
            self.require(is_injected, || format!("the job does not pass {point} {nth} times"))?;
        }
        match fault {
            Fault::Zombie => self.replace_zombie(),
            _ if fault.kills_job() => self.check_killed_at(point, nth),
            _ => self.finish().map(drop),
        }
    }

    /// Checks that the last process died of SIGKILL, and that its trace ends at the `nth` pass of the point.
    fn check_killed_at(&self, point: &str, nth: u32) -> Checked {
        let trace = self.last_trace();
        let is_killed = self.trial.ended.as_ref().is_some_and(JobProcess::is_killed);
        let is_at_point = trace.last().is_some_and(|last| last == point) && passes(&trace, point) == nth;
        self.require(is_killed && is_at_point, || format!("the job was not killed at {point} #{nth}: {trace:?}"))
    }

    /// Runs a scenario. Only an error of the job is a [`Failure`], so a canary cannot pass because of a hang or a
    /// panic.
    pub(crate) fn run<T>(&mut self, scenario: impl FnOnce(&mut Self) -> Result<T, CrashTestError>) -> Checked<T> {
        scenario(self).map_err(|error| match (&error, &self.trial.ended) {
            (CrashTestError::Died { status, .. }, Some(job)) if is_error_exit(*status) => {
                self.failure(&format!("the job failed\n{}", job.log()))
            }
            _ => panic!("{:?}", self.failure(&error.to_string())),
        })
    }

    /// A successor on another host finishes the input, and then the suspended job wakes up.
    fn replace_zombie(&mut self) -> Checked {
        let mut zombie = self.trial.running.take().unwrap();
        self.job = self.job.on_another_host();
        self.finish()?;
        let outcomes = self.outcomes();
        let passed = zombie.trace.len();
        let logged = zombie.log().len();
        zombie.resume();
        let ended = zombie.wait();
        let log = zombie.log().split_off(logged);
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
        self.trial.retire(zombie);
        Ok(())
    }

    fn outcomes(&self) -> Vec<(Value, Value)> {
        let url = format!("{}/v1/preserver/{}", self.job.url, self.job.client());
        let kept: Value =
            block_on(async { ratified_servers::http::client().build()?.get(url).send().await?.json().await }).unwrap();
        kept["outcomes"].as_array().unwrap().iter().map(|txn| (txn["txnId"].clone(), txn["outcome"].clone())).collect()
    }

    /// Runs the job to the end of its input, and returns the points that it passed.
    pub(crate) fn finish(&mut self) -> Checked<Vec<String>> {
        self.run(|case| scenario::finish(case))?;
        self.has_input = false;
        Ok(self.last_trace())
    }

    /// Finishes the job and checks it.
    pub(crate) fn verify(&mut self) -> Checked {
        self.finish()?;
        self.check()
    }

    /// Checks a finished job: every row once, every dead letter once, nothing staged or unfinished.
    pub(crate) fn check(&mut self) -> Checked {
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
            if let Some(first) = found.iter().position(|other| other == row) {
                found.remove(first);
            }
        }
        compare(&expected, &found).map_err(|why| self.failure(&format!("{part}: {why}")))
    }

    fn check_leftovers(&self) -> Checked {
        let files = staged_files(&self.job.dir);
        let others = self.harness.destination.leftovers(&self.job);
        self.require(files.is_empty() && others.is_empty(), || format!("still staged: {files:?} {others:?}"))
    }

    pub(crate) fn require(&self, holds: bool, otherwise: impl FnOnce() -> String) -> Checked {
        if holds { Ok(()) } else { Err(self.failure(&otherwise())) }
    }

    pub(crate) fn failure(&self, what: &str) -> Failure {
        let JobSpec { api, connector, is_composite, .. } = &self.job;
        Failure(format!("{what}\n{connector:?}, {api:?}, composite: {is_composite}, after {:#?}", self.history))
    }

    /// The points that the last ended process passed.
    fn last_trace(&self) -> Vec<String> {
        self.trial.ended.as_ref().map(|job| job.trace.clone()).unwrap_or_default()
    }
}
