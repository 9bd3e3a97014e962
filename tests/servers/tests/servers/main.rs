//! Tests of the test servers and proxies themselves, on whose behaviour other tests rely.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failure here is a failed test"
)]

mod cutter;
mod etcd;
mod iceberg;
mod kafka;
mod launcher;
mod postgres;
mod proxy;
mod s3;
