//! Measures the SDK's batching, with which concurrent calls of one process share HTTP requests. The baseline sends one
//! request for each call. The report calls a committed transaction a "decision".

use std::time::{Duration, Instant};

use ratified::protocol::BeginRequest;
use ratified_tests::process::Ratifyd;

use super::{
    callers::{CALLERS, Caller, connect, measure_throughput, new_id, open_callers},
    median,
    report::{Figure, Target},
};

const SAMPLES: usize = 400;

/// Measures throughput with and without batching, in turn in every round. Then checks that batching does not slow down
/// a single caller.
pub(crate) async fn measure(ratifyd: &Ratifyd, round_time: Duration, rounds: u64) -> Vec<Figure> {
    let batched = open_callers(&connect(&ratifyd.url(), true), "gathered").await;
    let unbatched = open_callers(&connect(&ratifyd.url(), false), "apart").await;
    // Warm up.
    measure_throughput(&batched, round_time / 5).await;
    measure_throughput(&unbatched, round_time / 5).await;
    let mut batched_rates = Vec::new();
    let mut unbatched_rates = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..rounds {
        let batched_rate = measure_throughput(&batched, round_time).await;
        let unbatched_rate = measure_throughput(&unbatched, round_time).await;
        batched_rates.push(batched_rate);
        unbatched_rates.push(unbatched_rate);
        ratios.push(batched_rate / unbatched_rate);
    }
    println!(
        "calls that share requests, {CALLERS} callers of one process, {rounds} rounds of {round_time:?}, medians:"
    );
    println!("  shared                 {:>9.0} decisions/s", median(batched_rates));
    println!("  a request for each     {:>9.0} decisions/s", median(unbatched_rates));
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.2}");
    let mut batched_latencies = Vec::new();
    let mut unbatched_latencies = Vec::new();
    for _ in 0..SAMPLES {
        batched_latencies.push(commit_latency(&batched[0]).await);
        unbatched_latencies.push(commit_latency(&unbatched[0]).await);
    }
    let latency_ratio = median(batched_latencies) / median(unbatched_latencies);
    println!("  a lone caller's commit, {SAMPLES} samples of each, medians: ratio {latency_ratio:>6.3}");
    vec![
        Figure::new(
            "decisions per second, 64 callers that share requests, against one for each",
            ratio,
            Target::AtLeast(4.0),
        ),
        Figure::new("a lone caller's commit, with sharing against without", latency_ratio, Target::AtMost(1.05)),
    ]
}

/// Runs one transaction, and returns the latency of its commit call in seconds.
async fn commit_latency(caller: &Caller) -> f64 {
    let id = new_id();
    caller.begin(id, BeginRequest::default()).await;
    caller.prepare(id).await;
    let started = Instant::now();
    caller.commit(id).await;
    started.elapsed().as_secs_f64()
}
