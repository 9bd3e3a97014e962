//! Chooses where the crash test kills the `orders` job, its coordinator, PostgreSQL and the object store.
//!
//! The job commits to PostgreSQL and to an object store (SeaweedFS or a directory) in one transaction. The test holds
//! the job at a *kill point*, a named step of a commit, and then injects a kill.
//!
//! `malformed_input.rs` adds rows that the job must reject.

pub(crate) mod malformed_input;

use std::time::Duration;

use ratified_drill::{Fault, InstrumentedJob, KillPoint, KillTargets};
use ratified_postgres::spi::PostgresStep;

// The job prepares, and later commits, first in PostgreSQL and then in the object store ("the store"). These two kill
// points lie in between: `HALF_STAGED` during the prepare, and `HALF_VISIBLE` during the commit.
const HALF_STAGED: &str = "half-staged";
const HALF_VISIBLE: &str = "half-visible";

const POINTS: [KillPoint; 7] = [
    KillPoint::BEGUN,
    KillPoint::new(HALF_STAGED, "prepared in PostgreSQL, not in the store"),
    // The records are staged in both sinks.
    KillPoint::PRE_COMMITTED,
    // The coordinator has recorded the commit.
    KillPoint::DECIDED,
    KillPoint::new(HALF_VISIBLE, "visible in PostgreSQL, not in the store"),
    // Both sinks have applied the commit.
    KillPoint::APPLIED,
    // The job has acknowledged that to the coordinator.
    KillPoint::ACKED,
];

/// A fault that is listed twice is drawn twice as often. Server 0 is PostgreSQL, and server 1 is SeaweedFS.
const FAULTS: [Fault; 7] = [
    Fault::KillCoordinator,
    Fault::KillJobAndCoordinator,
    Fault::KillJob,
    Fault::KillJob,
    Fault::KillServer(0),
    Fault::KillServer(0),
    Fault::KillServer(1),
];

/// Returns the processes to kill, and the steps of a commit at which to kill them.
pub(crate) fn kill_targets(has_seaweedfs: bool) -> KillTargets {
    KillTargets {
        points: &POINTS,
        faults: &FAULTS,
        servers: if has_seaweedfs { vec!["PostgreSQL", "SeaweedFS"] } else { vec!["PostgreSQL"] },
        // The longest random delay of a kill: about the time from the job's start to its first commits.
        longest_delay: Duration::from_millis(400),
        // An error suggests lowering this flag if a run has too few commits for its kills.
        checkpoint_flag: "--checkpoint-baskets",
    }
}

/// Returns the PostgreSQL sink's `on_step` hook, which adds the two kill points between the sinks.
pub(crate) fn postgres_step_hook(job: &InstrumentedJob) -> impl Fn(PostgresStep) + Send + Sync + use<> {
    // `pass_named` reports that the job has reached a kill point, and blocks if the test has chosen that one.
    let control = job.control.clone();
    move |step| match step {
        PostgresStep::Prepared => control.pass_named(HALF_STAGED),
        PostgresStep::Committed => control.pass_named(HALF_VISIBLE),
        _ => {}
    }
}
