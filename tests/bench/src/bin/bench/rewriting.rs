//! The slowest commits while the log is rewritten, next to those of a coordinator whose log only grows.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ratified::protocol::BeginRequest;
use ratified_tests::{config::Config, process::Ratifyd};

use super::{
    Opened, client, median, new_id, single,
    table::{Aim, Figure},
};

/// A log of short segments is rewritten again and again; one that may have long ones is not within such a run.
const SHORT_SEGMENT_BYTES: u64 = 4 << 20;
const LONG_SEGMENT_BYTES: u64 = 1 << 30;

/// The 99th of a hundred commits, of both one after the other in every round.
pub(crate) async fn measure(round: Duration, rounds: u64) -> Vec<Figure> {
    let start = |bytes: u64| Ratifyd::start(Config::new().with("log_segment_bytes", bytes));
    let (rewriting, growing) = (start(SHORT_SEGMENT_BYTES).await, start(LONG_SEGMENT_BYTES).await);
    let at_rewriting = single::callers(&client(&rewriting.url(), false), "bench").await;
    let at_growing = single::callers(&client(&growing.url(), false), "bench").await;
    let (mut with, mut without, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let (slow, usual) = (slowest(&at_rewriting, round).await, slowest(&at_growing, round).await);
        with.push(slow);
        without.push(usual);
        ratios.push(slow / usual);
    }
    println!("the slowest hundredth of commits, {} callers, {rounds} rounds of {round:?}, medians:", single::CALLERS);
    println!("  log rewritten          {:>9.2} ms, {:>6} KiB of log", median(with), log_kib(&rewriting).await);
    println!("  log only grows         {:>9.2} ms, {:>6} KiB of log", median(without), log_kib(&growing).await);
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.2}");
    let what = "the slowest hundredth of commits while the log is rewritten, against a log that grows";
    vec![Figure::new(what, ratio, Aim::AtMost(2.0))]
}

/// How many milliseconds a commit takes that is slower than 99 of 100.
async fn slowest(callers: &[Arc<Opened>], time: Duration) -> f64 {
    let until = Instant::now() + time;
    let tasks: Vec<_> = callers.iter().map(|caller| tokio::spawn(commit_until(caller.clone(), until))).collect();
    let mut took = Vec::new();
    for task in tasks {
        took.extend(task.await.expect("a caller ends"));
    }
    took.sort();
    took[took.len() * 99 / 100].as_secs_f64() * 1000.0
}

async fn commit_until(caller: Arc<Opened>, until: Instant) -> Vec<Duration> {
    let mut took = Vec::new();
    while Instant::now() < until {
        let id = new_id();
        caller.begin(id, BeginRequest::default()).await;
        caller.prepare(id).await;
        let began = Instant::now();
        caller.commit(id).await;
        took.push(began.elapsed());
    }
    took
}

/// How long the log is: the one that is rewritten stays short.
async fn log_kib(ratifyd: &Ratifyd) -> u64 {
    let metrics = ratifyd.raw().get("/metrics").await.text;
    let bytes = metrics.lines().find_map(|line| line.strip_prefix("ratified_store_log_bytes "));
    bytes.and_then(|bytes| bytes.parse().ok()).map_or(0, |bytes: u64| bytes / 1024)
}
