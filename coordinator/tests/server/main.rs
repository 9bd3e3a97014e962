//! The coordinator as a server in this process, and its stores.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failure here is a failed test"
)]

#[path = "../support/mod.rs"]
mod support;

mod backup;
mod cluster;
mod compaction;
mod connection_limits;
mod durability;
mod etcd_gateway;
mod etcd_store;
mod http;
mod known_store;
mod metrics;
mod operators;
mod ownership;
#[cfg(feature = "postgres")]
mod postgres;
mod process;
mod simulation;
