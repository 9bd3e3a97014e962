//! The life of a job's process.
//!
//! 1. `launch.rs` handles signals, and starts the embedded coordinator and the metrics server.
//! 2. `splits.rs` runs the job, or each of its partitions. A replica takes turns, by the rules of `lifecycle/`.
//! 3. `supervisor.rs` starts another attempt of the driver after each temporary failure.
//! 4. `parking.rs` waits after a permanent one. `control.rs` tracks whether the job is parked or paused.
//! 5. `outcome.rs` has the summary or the error that `main` prints.
//!
//! A *copy* is one process of the job. It has a *turn* while it is the one that runs the job, and then holds a *claim*,
//! a record in the destination. A *parked* copy stays up after a permanent error. The stored *flags* are the pause, the
//! last *stop* (the error that ended a turn) and a nonce that each command changes. A *split* is one partition.

mod control;
mod directory_lock;
pub(crate) mod launch;
mod lifecycle;
pub(super) mod outcome;
mod parking;
mod permit;
pub(crate) mod positions;
mod prepare;
mod progress_line;
pub(super) mod readiness;
mod signals;
pub(super) mod splits;
mod standby;
mod stopped_lag;
mod supervisor;
pub(super) mod switch;
mod turn;
