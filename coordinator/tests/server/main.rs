//! Tests of the coordinator's HTTP API, durability, stores and cluster mode. Most run it in this process, and some run
//! the `ratifyd` binary. Overload and security tests are in `../edge`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a panic fails the test"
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
