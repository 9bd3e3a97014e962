//! The kill points of a job that writes to PostgreSQL and to a second sink under one decision.

use crate::KillPoint;

const HALF_STAGED: &str = "half-staged";
const HALF_VISIBLE: &str = "half-visible";

/// The points of a job whose second sink is an object store.
pub const WITH_STORE: [KillPoint; 7] = [
    KillPoint::BEGUN,
    KillPoint::new(HALF_STAGED, "prepared in PostgreSQL, not in the store"),
    KillPoint::PRE_COMMITTED,
    KillPoint::DECIDED,
    KillPoint::new(HALF_VISIBLE, "visible in PostgreSQL, not in the store"),
    KillPoint::APPLIED,
    KillPoint::ACKED,
];

/// The PostgreSQL sink's `on_step` hook, which passes the points between the two sinks.
pub fn postgres_steps(job: &crate::DrilledJob) -> impl Fn(ratified_postgres::PostgresStep) + Send + Sync + use<> {
    use ratified_postgres::PostgresStep;
    let control = job.control.clone();
    move |step| match step {
        PostgresStep::Prepared => control.pass_named(HALF_STAGED),
        PostgresStep::Committed => control.pass_named(HALF_VISIBLE),
        _ => {}
    }
}
