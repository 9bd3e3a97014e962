//! From an error to the command that resolves it.
//!
//! `diagnosis.rs` collects facts, `remedy.rs` chooses the remedies, `explain.rs` words them and `message.rs` lays them out.

mod advisor;
pub(super) mod diagnosis;
mod explain;
pub(super) mod message;
pub(super) mod remedy;

pub(super) use self::{
    advisor::Advisor,
    explain::{explain, fact, other_targets},
};
