//! Chooses where the crash test kills the `earthquakes` job and its coordinator. The test pauses the job at a *kill
//! point*, a named step of a commit, and then kills the job, the coordinator or both.
//!
//! One transaction of the job writes two files: one of earthquake events, and one of *dead letters*, the input lines
//! that it has rejected. `malformed_input.rs` adds such lines to the input. The job publishes the two files by renaming
//! them, one after the other, so a kill can leave a commit half published.

pub(crate) mod malformed_input;

use std::time::Duration;

use ratified_drill::{KillPoint, KillTargets};

/// The step of a commit at which the transaction's events are published, but its dead letters are not yet.
pub(crate) const BETWEEN_RENAMES: KillPoint = KillPoint::new("between-renames", "between two renames of one commit");

const POINTS: [KillPoint; 6] = [
    // The transaction has begun.
    KillPoint::BEGUN,
    // The files are written, but not yet published.
    KillPoint::PRE_COMMITTED,
    // The coordinator has recorded the commit.
    KillPoint::DECIDED,
    BETWEEN_RENAMES,
    // Both files are published.
    KillPoint::APPLIED,
    // The job has acknowledged that to the coordinator.
    KillPoint::ACKED,
];

/// Returns the processes to kill, and the steps of a commit at which to kill them.
pub(crate) fn kill_targets() -> KillTargets {
    KillTargets {
        points: &POINTS,
        faults: KillTargets::JOB_AND_COORDINATOR,
        // The job uses no external server, such as a database, that the test could kill.
        servers: Vec::new(),
        // Other kills come at a random time, at most this long after the job starts. By about then it has made its
        // first commits.
        longest_delay: Duration::from_millis(150),
        // If the job keeps finishing its input before the next kill, the test fails and suggests lowering this flag.
        // Smaller checkpoints mean more commits at which to kill.
        checkpoint_flag: "--checkpoint-records",
    }
}
