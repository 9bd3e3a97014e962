//! Model checks (with Stateright) of the protocols that keep a job's source position consistent with its destination.
//!
//! All model a direct commit, in which the destination's own transaction decides the outcome and the coordinator only
//! records it. Each model also breaks its protocol's rules one at a time, and requires a counterexample for each.
#![allow(clippy::indexing_slicing, reason = "a failure here is a failed test")]

mod commit_record;
mod commit_row;
mod direct_commit;
