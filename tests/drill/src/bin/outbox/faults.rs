//! Chooses where the crash test kills the example service `outbox`, its coordinator and PostgreSQL.
//!
//! The service must publish one message for each order that it stores in PostgreSQL. It first prepares a *half
//! message*, which consumers cannot see yet, as in RocketMQ. It then commits the order in PostgreSQL, and finally
//! commits the message. The test pauses the service after one of these steps, a *kill point*, and kills one or more of
//! the processes.

use std::time::Duration;

use ratified_drill::{KillPoint, KillTargets};

const POINTS: [KillPoint; 7] = [
    // The message's transaction has begun.
    KillPoint::BEGUN,
    // The sink has stored the message, which is still invisible.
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
        // Other kills come at a random time, at most this long after the service starts. By about then it has made its
        // first commits.
        longest_delay: Duration::from_millis(300),
        // If the service keeps finishing its orders before the next kill, the test fails and suggests lowering this
        // flag. The field normally names the flag for the checkpoint size, but this service has no checkpoints. It
        // commits each order separately.
        checkpoint_flag: "--kills",
    }
}
