//! The harness of the integration tests, which run the coordinator (`ratifyd`) as a real process.
//!
//! * [`process`] starts, kills and restarts the coordinator. [`config`] writes its configuration file, and [`binary`]
//!   finds its executable. [`deployment`] adds a proxy and a directory for jobs.
//! * [`raw`] is an HTTP client that does not use the SDK, and [`session`] sends a job's requests with it. [`openapi`],
//!   [`compare`] and [`sample`] help to check the responses.
//! * [`load`] sends random concurrent requests, and [`oracle`] checks the responses against a reference model.
//! * [`fiu`] and [`strace`] inject I/O errors.
//! * [`participant`] is a child process that joins transactions, and [`browser`] drives the dashboard.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "test harness: a failure here is a failed test"
)]

pub mod binary;
pub mod browser;
pub mod compare;
pub mod config;
pub mod deployment;
pub mod fiu;
pub mod load;
pub mod openapi;
pub mod oracle;
pub mod participant;
pub mod poll;
pub mod process;
pub mod raw;
pub mod sample;
pub mod session;
pub mod strace;
pub use ratified_crash::from_environment;
pub use ratified_servers::{clock, process_wrapper, proxy, tally};
