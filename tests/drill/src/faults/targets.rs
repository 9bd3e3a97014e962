//! The kill points and the processes from which a kill schedule is drawn.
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
    /// The longest delay from the job's start to a kill at a random time. It should be about the time that the job
    /// needs for its first commits.
    pub longest_delay: Duration,
    /// The command-line flag that sets the checkpoint size. If the job finishes its input in too few commits for the
    /// planned kills, the error message suggests lowering it.
    pub checkpoint_flag: &'static str,
}

impl KillTargets {
    /// Kills of the job, of its coordinator and of both.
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
