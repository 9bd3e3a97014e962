//! Measures the coordinator's commit latency and throughput, each against a baseline in the same run.
//!
//! Usage: `bench [SECONDS_PER_ROUND] [ROUNDS] [PART...]`. Without a part, all parts run. Use a release build.
//! The coordinator is the workspace's `ratifyd`, or the binary that `RATIFYD` names. Its store is in `TMPDIR`.
//!
//! | Part | File | Measures | Baseline |
//! |---|---|---|---|
//! | `gathering` | `throughput.rs` | Transactions per second with the SDK's batching | One request per call |
//! | `latency` | `latency.rs` | The commit latency of one caller | An fdatasync, and the server in `echo.rs` |
//! | `stores` | `stores.rs` | Transactions per second and peak memory on PostgreSQL | The same on etcd |
//!
//! `callers.rs` generates the load, `deployment.rs` sets up each side of `stores`, and `report.rs` prints the results.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    reason = "test program: a failure here ends the run"
)]

mod callers;
mod deployment;
mod echo;
mod latency;
mod report;
mod stores;
mod throughput;

use std::time::Duration;

use ratified_tests::{config::Config, process::Ratifyd};

const PARTS: [&str; 3] = ["gathering", "latency", "stores"];

#[tokio::main(flavor = "multi_thread")]
async fn main() {
    // reqwest has no provider of its own when this package is built alone.
    #[allow(deprecated, reason = "the workspace uses ring")]
    let _already_installed = rustls::crypto::ring::default_provider().install_default();
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    if arguments.first().is_some_and(|word| word == "echo") {
        return echo::serve(&arguments[1]).await;
    }
    // In a task, as a job is: the main thread is none of the runtime's, and each answer would have to wake it.
    tokio::spawn(measure(arguments)).await.expect("it is measured");
}

async fn measure(arguments: Vec<String>) {
    let number = |at: usize, default: u64| arguments.get(at).and_then(|word| word.parse().ok()).unwrap_or(default);
    let (round, rounds) = (Duration::from_secs(number(0, 4)), number(1, 5));
    if cfg!(debug_assertions) {
        println!("not a release build: the numbers mean little");
    }
    let config = Config::new().with("max_open_per_client", 100_000);
    let ratifyd = Ratifyd::start(config).await;
    let mut figures = Vec::new();
    let parts = arguments.get(2..).filter(|parts| !parts.is_empty());
    for part in PARTS.into_iter().filter(|part| parts.is_none_or(|parts| parts.iter().any(|named| named == part))) {
        figures.extend(match part {
            "gathering" => throughput::measure(&ratifyd, round, rounds).await,
            "latency" => latency::measure(&ratifyd).await,
            _ => stores::measure(round, rounds).await,
        });
    }
    report::print(&figures);
}

/// The middle of the values.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
