//! Chooses where the crash test kills the `earthquakes` job and its coordinator. The test holds the job at a *kill
//! point*, a named step of a commit, and then injects a kill.
//!
//! The job publishes its events and its *dead letters* (rejected input lines) in one transaction. It applies the commit
//! by renaming their staged files, one after the other. `malformed_input.rs` adds the lines that it must reject.

pub(crate) mod malformed_input;

use std::time::Duration;

use ratified_drill::{KillPoint, KillTargets};

/// The step of a commit at which the transaction's events are published, but its dead letters are not yet.
pub(crate) const BETWEEN_RENAMES: KillPoint = KillPoint::new("between-renames", "between two renames of one commit");

const POINTS: [KillPoint; 6] = [
    KillPoint::BEGUN,
    // The records are staged in the sink.
    KillPoint::PRE_COMMITTED,
    // The coordinator has recorded the commit.
    KillPoint::DECIDED,
    BETWEEN_RENAMES,
    // The sink has applied the commit.
    KillPoint::APPLIED,
    // The job has acknowledged that to the coordinator.
    KillPoint::ACKED,
];

/// Returns the processes to kill, and the steps of a commit at which to kill them.
pub(crate) fn kill_targets() -> KillTargets {
    KillTargets {
        points: &POINTS,
        faults: KillTargets::JOB_AND_COORDINATOR,
        servers: Vec::new(),
        // The longest random delay of a kill: about the time from the job's start to its first commits.
        longest_delay: Duration::from_millis(150),
        // An error suggests lowering this flag if a run has too few commits for its kills.
        checkpoint_flag: "--checkpoint-records",
    }
}
