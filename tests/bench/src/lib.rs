//! Shared parts of the benchmarks. `docs/performance.md` has the commands and the results.
#![allow(clippy::unwrap_used, reason = "benchmark: a failure ends the run")]

pub mod leg;
