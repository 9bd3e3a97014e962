//! The sink against object stores that are real servers.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failure here is a failed test"
)]

#[path = "../support/mod.rs"]
mod support;

mod basics;
mod blocks;
mod expiry;
mod parquet;
mod s3;
