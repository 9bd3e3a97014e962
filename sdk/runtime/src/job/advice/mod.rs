//! From an error to the command that resolves it.
//!
//! `diagnosis.rs` collects facts, `remedy.rs` chooses the remedies, `explain.rs` and `conflicts.rs` word them, and
//! `message.rs` lays them out.

mod advisor;
mod conflicts;
pub(super) mod diagnosis;
mod explain;
pub(super) mod message;
pub(super) mod remedy;

pub(super) use self::{
    advisor::Advisor,
    conflicts::other_targets,
    explain::{explain, fact},
};
