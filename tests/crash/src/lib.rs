//! The crash harness: runs jobs in child processes, kills them at named points and checks their output.
//!
//! * [`scenario`] kills any job at the moments of a [`plan`], and [`RowCounts`] compares its output. The matrix and the
//!   `ratified-drill` programs both run these.
//! * [`Life`] is one process of a job. [`Control`] and [`DrilledSink`] are the kill points inside it.
//! * [`job`] is a job whose output is known exactly. It runs with any sink and any API, and [`check`] reads its files.
//!
//! The matrix of connectors, APIs and kill points is in `tests/matrix`. See `tests/README.md`.

pub mod check;
mod claims;
mod control;
pub mod coordinator;
mod difference;
mod error;
pub mod job;
mod life;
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
    error::{DrillError, of_subject},
    life::{Ended, Life},
    plan::Draw,
    point::KillPoint,
    sabotage::{DrilledCommitter, DrilledSink, DrilledWriter, Hooks, Lost, Sabotage},
    settings::Settings,
};

/// A number from the environment, such as `TEST_SEED`, or the default.
pub fn from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}
