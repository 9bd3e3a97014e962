//! Kills of the job and its coordinator. `malformed_input.rs` adds lines that must become dead letters.
//!
//! A *kill point* is a named step of a commit, at which the test holds the process and then injects a kill. In order,
//! the standard points are: transaction begun, records staged in the sink (`PRE_COMMITTED`), transaction prepared at
//! the coordinator, commit recorded there (`DECIDED`), commit applied to the sink, and commit acknowledged to the
//! coordinator (`ACKED`). A *dead letter* is a rejected record, which the job stores with its reason instead of
//! failing.

pub(crate) mod malformed_input;

use std::time::Duration;

use ratified_drill::{KillPoint, KillTargets};

/// The step of a commit at which the transaction's events are published, but its dead letters are not yet.
pub(crate) const BETWEEN_RENAMES: KillPoint = KillPoint::new("between-renames", "between two renames of one commit");

const POINTS: [KillPoint; 6] = [
    KillPoint::BEGUN,
    KillPoint::PRE_COMMITTED,
    KillPoint::DECIDED,
    BETWEEN_RENAMES,
    KillPoint::APPLIED,
    KillPoint::ACKED,
];

/// Returns the processes to kill, and the steps of a commit at which to kill them.
pub(crate) fn kill_targets() -> KillTargets {
    KillTargets {
        points: &POINTS,
        faults: KillTargets::JOB_AND_COORDINATOR,
        servers: Vec::new(),
        longest_delay: Duration::from_millis(150),
        checkpoint_flag: "--checkpoint-records",
    }
}
