//! The kill points and the processes from which a kill schedule is drawn.
//!
//! A *kill point* is a named step of a commit, at which the test holds the process and then injects a kill. A *pass* is
//! one run of the job through its whole input.

use std::time::Duration;

use crate::{Fault, KillPoint};

/// Describes what a crash test may kill, and when.
#[derive(Debug, Clone)]
pub struct KillTargets {
    /// The steps of a commit at which the job is held for a kill. Other kills come at random times.
    pub points: &'static [KillPoint],
    /// The kinds of kill. One that is listed twice is drawn twice as often. A kill of a server that `servers` does not
    /// list is ignored.
    pub faults: &'static [Fault],
    /// The names of the servers that are killed.
    pub servers: Vec<&'static str>,
    /// The longest random delay: about the time from the job's start to its first commits.
    pub longest_delay: Duration,
    /// The flag that an error suggests lowering if a pass has too few commits for its kills.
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
