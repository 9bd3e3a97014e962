//! Chooses where the crash test kills the Timely Dataflow example and its coordinator. The test holds the dataflow's
//! process at a *kill point*, a named step of a commit, and then injects a kill.

use std::time::Duration;

use ratified_drill::{KillPoint, KillTargets};

const POINTS: [KillPoint; 6] = [
    KillPoint::BEGUN,
    // The records are staged in the sink.
    KillPoint::PRE_COMMITTED,
    // The coordinator has recorded the transaction as prepared.
    KillPoint::PREPARED,
    // The coordinator has recorded the commit.
    KillPoint::DECIDED,
    // The sink has applied the commit.
    KillPoint::APPLIED,
    // The dataflow has acknowledged that to the coordinator.
    KillPoint::ACKED,
];

/// Returns the processes to kill, and the steps of a commit at which to kill them.
pub(crate) fn kill_targets() -> KillTargets {
    KillTargets {
        points: &POINTS,
        faults: KillTargets::JOB_AND_COORDINATOR,
        servers: Vec::new(),
        // The longest random delay of a kill: about the time from the dataflow's start to its first commits.
        longest_delay: Duration::from_millis(150),
        // An error suggests lowering this flag if a run has too few commits for its kills.
        checkpoint_flag: "--epoch-events",
    }
}
