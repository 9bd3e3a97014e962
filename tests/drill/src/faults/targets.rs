//! Describes what a crash test may kill, and when. The test draws its random schedule of kills from these choices.
//!
//! A crash test kills a job, its coordinator, or a *server*: a system that the job uses, such as PostgreSQL. The kill
//! comes at a random time, or while the job is held at a *kill point*, which is a named step of a commit.

use std::time::Duration;

use crate::{Fault, KillPoint};

/// Describes what a crash test may kill, and when.
#[derive(Debug, Clone)]
pub struct KillTargets {
    /// The steps of a commit at which the job is held for a kill. Other kills come at random times.
    pub points: &'static [KillPoint],
    /// The kinds of kill. One that is listed twice is drawn twice as often. `KillServer(i)` kills `servers[i]`, and is
    /// ignored if there is no such entry.
    pub faults: &'static [Fault],
    /// The names of the servers that are killed.
    pub servers: Vec<&'static str>,
    /// The longest delay from the job's start to a kill at a random time. Set it to about the time that the job needs
    /// for its first commits, so that such kills hit both its recovery and its normal work.
    pub longest_delay: Duration,
    /// The command-line flag that sets the checkpoint size. If the job keeps finishing its input before the next kill,
    /// the test fails and suggests lowering this flag. Smaller checkpoints mean more commits at which to kill.
    pub checkpoint_flag: &'static str,
}

impl KillTargets {
    /// Kills of the job, of its coordinator and of both. The job alone is listed twice, so it gets half of the kills.
    pub const JOB_AND_COORDINATOR: &[Fault] =
        &[Fault::KillCoordinator, Fault::KillJobAndCoordinator, Fault::KillJob, Fault::KillJob];

    /// The same, and kills of up to two servers.
    pub const WITH_SERVERS: &[Fault] = &[
        Fault::KillCoordinator,
        Fault::KillJobAndCoordinator,
        Fault::KillJob,
        Fault::KillJob,
        Fault::KillServer(0),
        Fault::KillServer(1),
    ];

    /// Returns `faults` without the kills of servers that this run does not have.
    pub(crate) fn possible_faults(&self) -> Vec<Fault> {
        let is_possible = |fault: &Fault| !matches!(fault, Fault::KillServer(server) if *server >= self.servers.len());
        self.faults.iter().copied().filter(is_possible).collect()
    }
}
