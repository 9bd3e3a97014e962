//! Tests the rules of the protocol on the state machine alone. The tests set the clock, and the disk is a map in
//! memory.
//!
//! Start with `support/mod.rs`, which describes the test driver. `outcome_table.rs` shows the response to `commit` and
//! `abort` in every state. `property/` runs generated commands and crashes. Every other module covers one subject.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

mod audit;
mod batch;
mod begin_and_prepare;
mod check_back;
mod commit_ack_and_resolve;
mod compaction;
mod durability;
mod effects;
mod failure_cases;
mod listing;
mod memory;
mod metrics;
mod migration;
mod open_and_forget;
mod operator_actions;
mod outcome_table;
mod paging;
mod participants;
mod preserver;
mod property;
mod recovery;
mod rejection_order;
mod restore;
mod stuck;
mod support;
mod sweeps;
