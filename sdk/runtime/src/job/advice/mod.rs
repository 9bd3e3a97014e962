//! From an error to the command that resolves it.
//!
//! `diagnosis.rs` collects facts, `remedy.rs` chooses the remedies, `explain.rs` words them and `message.rs` lays them
//! out. `addressing.rs` adds `--job` to their commands.

mod addressing;
mod advisor;
pub(super) mod diagnosis;
mod explain;
pub(super) mod message;
pub(super) mod remedy;

pub(super) use self::{
    addressing::with_job_flag,
    advisor::Advisor,
    explain::{explain, fact, other_targets},
};
