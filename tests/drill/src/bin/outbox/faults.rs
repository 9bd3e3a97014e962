//! Kills of the shop, its coordinator and PostgreSQL.
//!
//! The *shop* is the example service under test. For each order it prepares a *half message*, commits the order in
//! PostgreSQL (`LOCALLY_COMMITTED`), and then commits the message. A *kill point* is a named step of a commit, at which
//! the test holds the process and then injects a kill. In order, the standard points are: transaction begun, records
//! staged in the sink (`PRE_COMMITTED`), transaction prepared at the coordinator, commit recorded there (`DECIDED`),
//! commit applied to the sink, and commit acknowledged to the coordinator (`ACKED`).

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
        // An error suggests lowering this flag if a run has too few commits for its kills. Each order is one
        // transaction, so there is no checkpoint size to lower.
        checkpoint_flag: "--kills",
    }
}
