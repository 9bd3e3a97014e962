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

/// The kill points and the processes to kill.
pub(crate) fn kill_targets() -> KillTargets {
    KillTargets {
        points: &POINTS,
        faults: KillTargets::WITH_SERVERS,
        servers: vec!["PostgreSQL"],
        longest_delay: Duration::from_millis(300),
        checkpoint_flag: "--kills",
    }
}
