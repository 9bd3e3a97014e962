//! Chooses where the crash test kills the example service `outbox`, its coordinator and PostgreSQL.
//!
//! For each order, the service prepares a *half message*, which stays invisible until it is committed. It then commits
//! the order in PostgreSQL, and then commits the message. The test holds the service at a *kill point*, one of these
//! steps, and then injects a kill.

use std::time::Duration;

use ratified_drill::{KillPoint, KillTargets};

const POINTS: [KillPoint; 7] = [
    KillPoint::BEGUN,
    // The message is staged in the sink.
    KillPoint::PRE_COMMITTED,
    // The coordinator has recorded the message as prepared.
    KillPoint::PREPARED,
    // The order is committed in PostgreSQL.
    KillPoint::LOCALLY_COMMITTED,
    // The coordinator has recorded the message's commit.
    KillPoint::DECIDED,
    // The sink has published the message.
    KillPoint::APPLIED,
    // The service has acknowledged that to the coordinator.
    KillPoint::ACKED,
];

/// Returns the processes to kill, and the steps of a half message at which to kill them.
pub(crate) fn kill_targets() -> KillTargets {
    KillTargets {
        points: &POINTS,
        faults: KillTargets::WITH_SERVERS,
        servers: vec!["PostgreSQL"],
        // The longest random delay of a kill: about the time from the service's start to its first commits.
        longest_delay: Duration::from_millis(300),
        // If a run has too few commits for its kills, the error suggests lowering this flag. Other tests name their
        // checkpoint size here. This service commits each order separately, so only the number of kills can be lowered.
        checkpoint_flag: "--kills",
    }
}
