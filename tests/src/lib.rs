//! What the integration tests share: real processes, a client written from the protocol alone, an oracle
//! that keeps acknowledged, refused and unknown apart, and a load generator.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "test harness: a failure here is a failed test"
)]

pub mod answers;
pub mod binary;
pub mod browser;
pub mod config;
pub mod fiu;
pub mod load;
pub mod openapi;
pub mod oracle;
pub mod participant;
pub mod poll;
pub mod process;
pub mod raw;
pub mod session;
pub mod shape;
pub mod site;
pub mod strace;
pub use ratified_crash::from_environment;
pub use ratified_servers::{around, clock, proxy, tally};
