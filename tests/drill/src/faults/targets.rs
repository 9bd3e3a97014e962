//! The kill points and the processes from which a kill schedule is drawn.

use std::time::Duration;

use crate::{Fault, KillPoint};

/// The choices for a kill schedule.
#[derive(Debug, Clone)]
pub struct KillTargets {
    /// The points at which the job is held for a kill. Other kills come at random times.
    pub points: &'static [KillPoint],
    /// A fault that is listed twice is drawn twice as often. Kills of servers beyond `servers` are left out.
    pub faults: &'static [Fault],
    /// The names of the servers that are killed.
    pub servers: Vec<&'static str>,
    /// The longest random delay: about the time from the job's start to its first commits.
    pub longest_delay: Duration,
    /// The flag that limits the size of a transaction.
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

    pub(crate) fn possible_faults(&self) -> Vec<Fault> {
        let is_possible = |fault: &Fault| !matches!(fault, Fault::KillServer(server) if *server >= self.servers.len());
        self.faults.iter().copied().filter(is_possible).collect()
    }
}
