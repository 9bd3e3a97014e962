//! Tests of the SQLite sink, and through it of the adapter for direct sinks.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

mod broken;
mod contract;
mod jobs;
mod program;
mod support;
mod takeover;
mod write_ahead;
