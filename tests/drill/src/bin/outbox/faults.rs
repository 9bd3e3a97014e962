//! Kills of the shop, its coordinator and PostgreSQL.

use std::time::Duration;

use ratified_drill::{KillPoint, KillTargets};

const POINTS: [KillPoint; 7] = [
    KillPoint::BEGUN,
    KillPoint::PRE_COMMITTED,
    KillPoint::PREPARED,
    KillPoint::LOCALLY_COMMITTED,
    KillPoint::DECIDED,
    KillPoint::APPLIED,
    KillPoint::ACKED,
];

/// Returns the processes to kill, and the steps of a half message at which to kill them.
pub(crate) fn kill_targets() -> KillTargets {
    KillTargets {
        points: &POINTS,
        faults: KillTargets::WITH_SERVERS,
        servers: vec!["PostgreSQL"],
        longest_delay: Duration::from_millis(300),
        // Each order is one transaction, so there is no checkpoint size to lower.
        checkpoint_flag: "--kills",
    }
}
