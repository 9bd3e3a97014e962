//! The kill loop that the kill matrix and the `drill-*` programs share. For each planned fault, it runs these steps:
//!
//! 1. Start the job unless it is running, and wait for the fault's moment: a named point or a delay.
//! 2. Inject the fault.
//! 3. Restart a killed coordinator or server. A killed job restarts in step 1.
//!
//! After the last fault of a round, the job runs to the end of its input.

use std::{process::ExitStatus, time::Instant};

use ratified::Committed;
use ratified_servers::tally;

use crate::{
    CrashTestError, JobProcess,
    coordinator::CoordinatorProcess,
    job_process::Progress,
    other_error,
    plan::{Fault, Moment, PlannedFault},
};

/// A schedule is abandoned after this many rounds in a row that end before their first fault.
const MAX_IDLE_ROUNDS: usize = 8;
/// The exit code of a Rust program that panicked.
const PANICKED: i32 = 101;

/// The system under test: a job with its coordinator and its servers.
pub trait Subject {
    /// Returns the kill loop's state.
    fn trial(&mut self) -> &mut Trial;

    /// Starts a process of the job. It blocks at the given pass of the given point.
    fn start_job(&mut self, hold: Option<(&str, u32)>) -> Result<JobProcess, CrashTestError>;

    /// Returns the coordinator, unless it is embedded in the job.
    fn coordinator(&mut self) -> Option<&mut CoordinatorProcess>;

    /// Kills a server and restarts it. Calls `release` once after the kill, which resumes or kills the job.
    fn crash_server(&mut self, server: usize, release: &mut dyn FnMut()) -> Result<(), CrashTestError>;

    /// Whether the job may exit with an error after a server was killed. It is then restarted.
    fn may_exit_with_server(&self) -> bool;

    /// The setting that limits the size of a transaction, for an error message.
    fn checkpoint_setting(&self) -> &'static str;

    /// Provides the input of a round of [`run`]. Rounds are counted from 1.
    fn begin_round(&mut self, round: usize) -> Result<(), CrashTestError>;

    /// Called after each round of [`run`], when the job has finished its input.
    fn end_round(&mut self) -> Result<(), CrashTestError>;

    /// Called after each fault that has taken effect.
    fn injected(&mut self, planned: &PlannedFault);
}

/// The job's current process, and the results of its earlier ones.
#[derive(Debug, Default)]
pub struct Trial {
    /// The process that has survived the last fault.
    pub running: Option<JobProcess>,
    /// The last process that has ended.
    pub ended: Option<JobProcess>,
    /// The results of all commits that a process applied for its predecessor.
    pub replays: Vec<Committed>,
    /// The number of processes that exited because a server was killed.
    pub exits: u64,
    /// Whether the running process may exit with an error, because a server was killed.
    may_exit: bool,
}

impl Trial {
    /// Records a process that has ended.
    pub fn retire(&mut self, mut job: JobProcess) {
        self.replays.append(&mut job.replays);
        self.may_exit = false;
        self.ended = Some(job);
    }
}

/// Injects all faults, spread over at least `rounds` rounds. In each round, the job finishes its input.
///
/// # Errors
/// The job fails or hangs, or its input keeps ending before the next fault.
pub fn run(subject: &mut dyn Subject, schedule: &[PlannedFault], rounds: usize) -> Result<(), CrashTestError> {
    let mut remaining = schedule;
    let mut round = 0;
    let mut idle_rounds = 0;
    while round < rounds || !remaining.is_empty() {
        if idle_rounds == MAX_IDLE_ROUNDS {
            return Err(CrashTestError::TooShort {
                left: remaining.len(),
                passes: round,
                flag: subject.checkpoint_setting(),
            });
        }
        let share = remaining.len().div_ceil(rounds.saturating_sub(round).max(1));
        round += 1;
        subject.begin_round(round)?;
        let injected = run_round(subject, remaining.split_at(share).0)?;
        subject.end_round()?;
        remaining = remaining.split_at(injected).1;
        idle_rounds = if injected == 0 && share > 0 { idle_rounds + 1 } else { 0 };
    }
    Ok(())
}

/// Returns the number of faults before the end of the input.
fn run_round(subject: &mut dyn Subject, schedule: &[PlannedFault]) -> Result<usize, CrashTestError> {
    for (injected, planned) in schedule.iter().enumerate() {
        if !inject(subject, planned)? {
            return Ok(injected);
        }
    }
    finish(subject)?;
    Ok(schedule.len())
}

/// Injects one fault. Returns `false` if the job finishes its input first.
///
/// # Errors
/// The job fails or hangs, or a server does not restart.
pub fn inject(subject: &mut dyn Subject, planned: &PlannedFault) -> Result<bool, CrashTestError> {
    while let Some(job) = advance(subject, Some(&planned.moment))? {
        if apply_fault(subject, job, planned.fault)? {
            subject.injected(planned);
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lets the job finish its input. It is started unless it is running.
///
/// # Errors
/// The job fails or hangs.
pub fn finish(subject: &mut dyn Subject) -> Result<(), CrashTestError> {
    match advance(subject, None)? {
        None => Ok(()),
        Some(job) => Err(other_error(format!("the job is held after {:?}", job.trace))),
    }
}

/// Runs the job until the moment and returns its process, or `None` if the input ends first.
fn advance(subject: &mut dyn Subject, moment: Option<&Moment>) -> Result<Option<JobProcess>, CrashTestError> {
    let hold = moment.and_then(Moment::hold);
    loop {
        let mut job = match subject.trial().running.take() {
            Some(mut job) => {
                if let Some((point, nth)) = hold {
                    job.arm(point, nth);
                }
                job
            }
            None => subject.start_job(hold)?,
        };
        let Progress::Exited(status) = wait(&mut job, moment)? else { return Ok(Some(job)) };
        let error = job.died(status);
        let trial = subject.trial();
        let may_restart = trial.may_exit && is_error_exit(status);
        trial.retire(job);
        if status.success() {
            return Ok(None);
        }
        if !may_restart {
            return Err(error);
        }
        trial.exits += 1;
    }
}

/// Waits until the job reaches the moment or exits.
fn wait(job: &mut JobProcess, moment: Option<&Moment>) -> Result<Progress, CrashTestError> {
    let Some(Moment::After { origin, delay }) = moment else { return job.watch(None) };
    if origin.is_some() {
        if let exited @ Progress::Exited(_) = job.watch(None)? {
            return Ok(exited);
        }
        job.release();
    }
    job.watch(Some(Instant::now() + *delay))
}

/// Whether a process returned an error, rather than panicking or dying of a signal.
pub fn is_error_exit(status: ExitStatus) -> bool {
    status.code().is_some_and(|code| code != 0 && code != PANICKED)
}

/// Applies a fault. Returns `false` if the job exited just before its kill, which therefore does not count.
fn apply_fault(subject: &mut dyn Subject, mut job: JobProcess, fault: Fault) -> Result<bool, CrashTestError> {
    let fault = if subject.coordinator().is_some() { fault } else { fault.with_embedded_coordinator() };
    let mut release = || if fault.kills_job() { _ = job.kill() } else { job.release() };
    match fault {
        Fault::KillJob => release(),
        Fault::KillCoordinator | Fault::KillJobAndCoordinator => {
            if let Some(coordinator) = subject.coordinator() {
                crash_coordinator(coordinator, &mut release)?;
            }
        }
        Fault::KillServer(server) | Fault::KillJobAndServer(server) => {
            subject.crash_server(server, &mut release)?;
            subject.trial().may_exit = subject.may_exit_with_server();
        }
        Fault::Zombie => job = job.suspended(),
    }
    if job.is_killed() {
        subject.trial().retire(job);
        return Ok(true);
    }
    subject.trial().running = Some(job);
    Ok(!fault.kills_job())
}

fn crash_coordinator(coordinator: &mut CoordinatorProcess, release: &mut dyn FnMut()) -> Result<(), CrashTestError> {
    if !coordinator.kill()? {
        return Err(other_error("the coordinator exited before it was killed; see coordinator.log"));
    }
    tally::fault("SIGKILL coordinator");
    release();
    coordinator.start_again()
}
