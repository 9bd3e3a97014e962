//! The wire protocol, call by call, against a running `ratifyd`.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failure here is a failed test"
)]

mod basics;
mod batch;
mod epochs;
mod limits;
mod lists;
mod open;
mod operators;
mod outcomes;
mod participants;
mod postgres;
mod preserver;
mod restart;
mod transactions;
mod waiting;
