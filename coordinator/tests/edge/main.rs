//! What strangers meet at the edge of a coordinator: foreign pages, floods, slow senders, and text that ends up in its log.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a failure is the test's answer")]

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
