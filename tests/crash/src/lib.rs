//! The crash harness: runs jobs in child processes, kills them at named points and checks their output.
//!
//! * [`plan`] derives a schedule of faults from a seed, [`scenario`] injects them into any job, and [`RowCounts`]
//!   compares the job's output. The kill matrix and the `ratified-drill` programs both use these.
//! * [`JobProcess`] is one process of a job, as its parent sees it. Inside that process, [`Control`] and
//!   [`InstrumentedSink`] provide the kill points: named steps at which the parent can hold the job.
//! * [`job`] is a job whose output is known exactly. It runs with any sink and any API, and [`check`] reads its files.
//!
//! The kill matrix, in `tests/matrix`, tests each connector with each API at each kill point. See `tests/README.md`.

pub mod check;
mod claims;
mod control;
pub mod coordinator;
mod difference;
mod error;
pub mod job;
mod job_process;
pub mod message;
pub mod plan;
mod point;
pub mod process;
mod sabotage;
pub mod scenario;
mod settings;

pub use self::{
    claims::{LISTED, TracedCommitter},
    control::{ANY_POINT, Control, RECOVERY},
    difference::{Difference, RowCounts},
    error::{CrashTestError, other_error},
    job_process::{Ended, JobProcess},
    plan::SeededRng,
    point::KillPoint,
    sabotage::{Hooks, InstrumentedCommitter, InstrumentedSink, InstrumentedWriter, Lost, Sabotage},
    settings::Settings,
};

/// Returns the number in an environment variable, such as `TEST_SEED`, or the default.
pub fn from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}
