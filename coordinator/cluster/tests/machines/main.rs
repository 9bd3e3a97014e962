//! Tests each state machine of `ratified-cluster` against an in-memory model of etcd. A *machine* is one operation,
//! such as a claim or an append, that produces etcd transactions and handles their responses.
//!
//! Most tests set up the race or the failure that one rule of the protocol exists for. `support.rs` has the helpers.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test harness: a failure here is a failed test"
)]

mod append;
mod assignment;
mod claim;
mod compaction;
mod driver;
mod load;
mod migration;
mod page_size;
mod support;
