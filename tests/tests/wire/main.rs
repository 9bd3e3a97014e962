//! Tests the coordinator's HTTP API, endpoint by endpoint, against a running `ratifyd` and without the SDK.
//!
//! Most tests open a client with `Session`, and number its transactions from 1. `Reply::ok(status)` and
//! `Reply::rejected(code)` are assertions. `summary` reduces a response to text such as `200 COMMITTED replayed`, where
//! `replayed` marks a retry that changed nothing. docs/reference/http-api.md describes the protocol.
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
