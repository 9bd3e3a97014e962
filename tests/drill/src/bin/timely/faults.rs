//! Kills of the dataflow and its coordinator.
//!
//! The dataflow is the Timely example under test. A *kill point* is a named step of a commit, at which the test holds
//! the process and then injects a kill. In order, the standard points are: transaction begun, records staged in the
//! sink (`PRE_COMMITTED`), transaction prepared at the coordinator, commit recorded there (`DECIDED`), commit applied
//! to the sink, and commit acknowledged to the coordinator (`ACKED`).

use std::time::Duration;

use ratified_drill::{KillPoint, KillTargets};

const POINTS: [KillPoint; 6] = [
    KillPoint::BEGUN,
    KillPoint::PRE_COMMITTED,
    KillPoint::PREPARED,
    KillPoint::DECIDED,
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
        checkpoint_flag: "--epoch-events",
    }
}
