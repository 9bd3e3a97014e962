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
    // When this package is built alone, reqwest has no default crypto provider.
    #[allow(deprecated, reason = "the workspace uses ring")]
    let _already_installed = rustls::crypto::ring::default_provider().install_default();
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    // `EchoServer` starts this executable again as `bench echo URL_FILE`.
    if arguments.first().is_some_and(|argument| argument == "echo") {
        return echo::serve(&arguments[1]).await;
    }
    // Run in a task, as a job does. The main thread is not a runtime worker, so each response would have to wake it.
    tokio::spawn(measure(arguments)).await.expect("the benchmark panicked");
}

/// Runs the parts that the command line selects, and prints all their figures.
async fn measure(arguments: Vec<String>) {
    let numeric_argument =
        |index: usize, default: u64| arguments.get(index).and_then(|argument| argument.parse().ok()).unwrap_or(default);
    let round_time = Duration::from_secs(numeric_argument(0, 4));
    let rounds = numeric_argument(1, 5);
    if cfg!(debug_assertions) {
        println!("not a release build: the numbers mean little");
    }
    let config = Config::new().with("max_open_per_client", 100_000);
    let ratifyd = Ratifyd::start(config).await;
    let mut figures = Vec::new();
    let requested = arguments.get(2..).unwrap_or_default();
    for part in PARTS {
        let is_selected = requested.is_empty() || requested.iter().any(|name| name == part);
        if !is_selected {
            continue;
        }
        figures.extend(match part {
            "gathering" => throughput::measure(&ratifyd, round_time, rounds).await,
            "latency" => latency::measure(&ratifyd).await,
            _ => stores::measure(round_time, rounds).await,
        });
    }
    report::print(&figures);
}

/// Returns the median. For an even number of values, that is the upper of the two in the middle.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
