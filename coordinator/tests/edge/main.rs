//! Tests of the coordinator's network edge: cross-origin requests, overload, slow peers, TLS, permissions and logging.
//!
//! `process`, `raw_http`, `token_files` and `support` are helpers. Every other module holds tests.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a panic fails the test")]

mod address_limits;
mod cross_origin;
mod dashboard;
mod early_rejections;
mod file_descriptors;
mod log;
mod openapi;
mod operator_listener;
mod permissions;
mod process;
mod raw_http;
mod readiness;
mod shutdown;
mod spans;
mod tls;
mod token_files;

#[path = "../support/mod.rs"]
mod support;
