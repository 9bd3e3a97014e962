//! The machines against a model of etcd: each rule by what would happen without it.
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
