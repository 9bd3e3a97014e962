//! Fuzz targets for the project's decoders. A target takes arbitrary bytes, and checks that:
//!
//! - The decoder does not panic.
//! - An accepted value is the same after it is encoded and decoded again.
//! - The decoder rejects unknown format versions.
//!
//! `fuzz/` runs the targets with libFuzzer. This package's tests run them on mutations of valid inputs, which each
//! target's `*_seeds` function returns.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test harness: a failure here is a finding"
)]

mod answers;
mod bodies;
mod files;
mod log;
mod mutate;
mod names;
mod payload;
mod pending;
mod position;
mod snapshot;
mod store;

pub use answers::{answer_seeds, answers};
pub use bodies::{bodies, body_seeds};
pub use files::{file_seeds, files};
pub use log::{log, log_seeds};
pub use mutate::Mutator;
pub use names::{name_seeds, names};
pub use payload::{payload, payload_seeds};
pub use pending::{pending_file, pending_seeds};
pub use position::{position, position_seeds};
pub use snapshot::{snapshot, snapshot_seeds};
pub use store::{store_entry, store_seeds};

/// A fuzz target: its name, the function that checks one input, and the function that returns its seed inputs.
pub type Target = (&'static str, fn(&[u8]), fn() -> Vec<Vec<u8>>);

/// Every target.
pub const TARGETS: [Target; 10] = [
    ("store_entry", store_entry, store_seeds),
    ("log", log, log_seeds),
    ("bodies", bodies, body_seeds),
    ("pending_file", pending_file, pending_seeds),
    ("snapshot", snapshot, snapshot_seeds),
    ("files", files, file_seeds),
    ("position", position, position_seeds),
    ("payload", payload, payload_seeds),
    ("names", names, name_seeds),
    ("answers", answers, answer_seeds),
];
