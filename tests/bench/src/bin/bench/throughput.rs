//! Callers of one process that share requests, next to the same with a request for each call.

use std::time::{Duration, Instant};

use ratified::protocol::BeginRequest;
use ratified_tests::process::Ratifyd;

use super::{
    callers::{CALLERS, Caller, connect, measure_throughput, new_id, open_callers},
    median,
    report::{Figure, Target},
};

const SAMPLES: usize = 400;

/// Decisions per second with and without, one after the other in every round, and how long a lone caller waits.
pub(crate) async fn measure(ratifyd: &Ratifyd, round: Duration, rounds: u64) -> Vec<Figure> {
    let shared = open_callers(&connect(&ratifyd.url(), true), "gathered").await;
    let apart = open_callers(&connect(&ratifyd.url(), false), "apart").await;
    measure_throughput(&shared, round / 5).await;
    measure_throughput(&apart, round / 5).await;
    let (mut with, mut without, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (ours, theirs) = (measure_throughput(&shared, round).await, measure_throughput(&apart, round).await);
        with.push(ours);
        without.push(theirs);
        ratios.push(ours / theirs);
    }
    println!("calls that share requests, {CALLERS} callers of one process, {rounds} rounds of {round:?}, medians:");
    println!("  shared                 {:>9.0} decisions/s", median(with));
    println!("  a request for each     {:>9.0} decisions/s", median(without));
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.2}");
    let mut lone = [Vec::new(), Vec::new()];
    for _ in 0..SAMPLES {
        for (caller, waits) in [&shared[0], &apart[0]].into_iter().zip(&mut lone) {
            waits.push(commit_alone(caller).await);
        }
    }
    let [with, without] = lone.map(median);
    println!("  a lone caller's commit, {SAMPLES} samples of each, medians: ratio {:>6.3}", with / without);
    vec![
        Figure::new(
            "decisions per second, 64 callers that share requests, against one for each",
            ratio,
            Target::AtLeast(4.0),
        ),
        Figure::new("a lone caller's commit, with sharing against without", with / without, Target::AtMost(1.05)),
    ]
}

async fn commit_alone(caller: &Caller) -> f64 {
    let id = new_id();
    caller.begin(id, BeginRequest::default()).await;
    caller.prepare(id).await;
    let began = Instant::now();
    caller.commit(id).await;
    began.elapsed().as_secs_f64()
}
