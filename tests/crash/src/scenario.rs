//! The scenarios that the kill matrix and the `drill-*` programs run: bring a job to a moment, inject a fault, restart what
//! died, and let the job reach the end of its input.

use std::{process::ExitStatus, time::Instant};

use ratified::Committed;
use ratified_servers::tally;

use crate::{
    DrillError, Life,
    coordinator::CoordinatorProcess,
    life::Progress,
    of_subject,
    plan::{Fault, Moment, Order},
};

/// A schedule is abandoned after this many rounds in a row that end before their first fault.
const MAX_IDLE_ROUNDS: usize = 8;
/// The exit code of a Rust program that panicked.
const PANICKED: i32 = 101;

/// A job with its coordinator and its servers.
pub trait Subject {
    /// The scenario's state.
    fn trial(&mut self) -> &mut Trial;

    /// Starts a process of the job. It blocks at the given pass of the given point.
    fn start_job(&mut self, hold: Option<(&str, u32)>) -> Result<Life, DrillError>;

    /// The coordinator, unless it is embedded in the job.
    fn coordinator(&mut self) -> Option<&mut CoordinatorProcess>;

    /// Kills a server and restarts it. Calls `release` once after the kill, which resumes or kills the job.
    fn crash_server(&mut self, server: usize, release: &mut dyn FnMut()) -> Result<(), DrillError>;

    /// Whether the job may exit with an error after a server was killed. It is then restarted.
    fn may_exit_with_server(&self) -> bool;

    /// The setting that limits the size of a transaction, for an error message.
    fn checkpoint_setting(&self) -> &'static str;

    /// Provides the input of a round of [`run`]. Rounds are counted from 1.
    fn begin_round(&mut self, round: usize) -> Result<(), DrillError>;

    /// Follows each round of [`run`]. The job has finished its input.
    fn end_round(&mut self) -> Result<(), DrillError>;

    /// Follows each fault that has taken effect.
    fn injected(&mut self, order: &Order);
}

/// The job's current process, and the results of its earlier ones.
#[derive(Debug, Default)]
pub struct Trial {
    /// The process that has survived the last fault.
    pub running: Option<Life>,
    /// The last process that has ended.
    pub ended: Option<Life>,
    /// The results of all commits that a process applied for its predecessor.
    pub replays: Vec<Committed>,
    /// The number of processes that exited because a server was killed.
    pub exits: u64,
    may_exit: bool,
}

impl Trial {
    /// Records a process that has ended.
    pub fn retire(&mut self, mut job: Life) {
        self.replays.append(&mut job.replays);
        self.may_exit = false;
        self.ended = Some(job);
    }
}

/// Injects all faults, spread over at least `rounds` rounds. In each round, the job finishes its input.
///
/// # Errors
/// The job fails or hangs, or its input keeps ending before the next fault.
pub fn run(subject: &mut dyn Subject, orders: &[Order], rounds: usize) -> Result<(), DrillError> {
    let mut left = orders;
    let mut round = 0;
    let mut idle_rounds = 0;
    while round < rounds || !left.is_empty() {
        if idle_rounds == MAX_IDLE_ROUNDS {
            return Err(DrillError::TooShort { left: left.len(), passes: round, flag: subject.checkpoint_setting() });
        }
        let share = left.len().div_ceil(rounds.saturating_sub(round).max(1));
        round += 1;
        subject.begin_round(round)?;
        let injected = run_round(subject, left.split_at(share).0)?;
        subject.end_round()?;
        left = left.split_at(injected).1;
        idle_rounds = if injected == 0 && share > 0 { idle_rounds + 1 } else { 0 };
    }
    Ok(())
}

/// Returns the number of faults before the end of the input.
fn run_round(subject: &mut dyn Subject, orders: &[Order]) -> Result<usize, DrillError> {
    for (injected, order) in orders.iter().enumerate() {
        if !inject(subject, order)? {
            return Ok(injected);
        }
    }
    finish(subject)?;
    Ok(orders.len())
}

/// Injects one fault. Returns `false` if the job finishes its input first.
///
/// # Errors
/// The job fails or hangs, or a server does not restart.
pub fn inject(subject: &mut dyn Subject, order: &Order) -> Result<bool, DrillError> {
    while let Some(job) = advance(subject, Some(&order.moment))? {
        if strike(subject, job, order.fault)? {
            subject.injected(order);
            return Ok(true);
        }
    }
    Ok(false)
}

/// Lets the job finish its input. It is started unless it is running.
///
/// # Errors
/// The job fails or hangs.
pub fn finish(subject: &mut dyn Subject) -> Result<(), DrillError> {
    match advance(subject, None)? {
        None => Ok(()),
        Some(job) => Err(of_subject(format!("the job is held after {:?}", job.trace))),
    }
}

/// Returns the job's process at the moment, or `None` at the end of the input.
fn advance(subject: &mut dyn Subject, moment: Option<&Moment>) -> Result<Option<Life>, DrillError> {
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

fn wait(job: &mut Life, moment: Option<&Moment>) -> Result<Progress, DrillError> {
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

/// Returns `false` if the job exited just before its kill, which therefore does not count.
fn strike(subject: &mut dyn Subject, mut job: Life, fault: Fault) -> Result<bool, DrillError> {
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

fn crash_coordinator(coordinator: &mut CoordinatorProcess, release: &mut dyn FnMut()) -> Result<(), DrillError> {
    if !coordinator.kill()? {
        return Err(of_subject("the coordinator exited before it was killed; see coordinator.log"));
    }
    tally::fault("SIGKILL coordinator");
    release();
    coordinator.start_again()
}
