//! Kills of the dataflow and its coordinator.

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

/// The kill points and the processes to kill.
pub(crate) fn kill_targets() -> KillTargets {
    KillTargets {
        points: &POINTS,
        faults: KillTargets::JOB_AND_COORDINATOR,
        servers: Vec::new(),
        longest_delay: Duration::from_millis(150),
        checkpoint_flag: "--epoch-events",
    }
}
