//! The time from the append of a record until another session sees it, on a slow network.

use std::{fmt, time::Duration};

use anyhow::{Context as _, Result};
use ratified_compare::{Ratio, Report, median};

use crate::{
    live::{Live, Setup, take_round_trips},
    options::Options,
};

const ROUND_TRIP: Duration = Duration::from_millis(2);
/// Records a second.
const RATES: [u32; 2] = [10, 1000];
/// The first commits prepare statements and open connections.
const WARM_UP_COMMITS: usize = 3;
const TARGET: f64 = 1.5;

pub(crate) fn run(setup: Setup<'_>, options: &Options, report: &mut Report) -> Result<()> {
    let mut rounds = RATES.map(|_| Vec::new());
    for round in 1..=options.rounds {
        let job = measure(setup, "follow", options)?;
        let by_hand = measure(setup, "follow-loop", options)?;
        for ((rounds, rate), (job, by_hand)) in rounds.iter_mut().zip(RATES).zip(job.into_iter().zip(by_hand)) {
            eprintln!("round {round}/{}, {rate} a second: job {job}; loop {by_hand}", options.rounds);
            rounds.push((job, by_hand));
        }
    }
    for (rounds, rate) in rounds.iter().zip(RATES) {
        let name = format!("{setup}, {rate} records a second");
        let job = Run::medians(rounds.iter().map(|(job, _)| job));
        let by_hand = Run::medians(rounds.iter().map(|(_, by_hand)| by_hand));
        println!("{name}: job {job}; loop {by_hand}");
        let relative =
            |figure: fn(&Run) -> f64| Ratio::of(rounds.iter().map(|(job, by_hand)| figure(job) / figure(by_hand)));
        report.cost(&format!("{name}, p50 relative to the loop"), relative(|run| run.p50_ms), TARGET);
        report.cost(&format!("{name}, p99 relative to the loop"), relative(|run| run.p99_ms), TARGET);
    }
    Ok(())
}

struct Run {
    p50_ms: f64,
    p99_ms: f64,
    /// Per commit.
    round_trips: f64,
}

impl Run {
    fn medians<'a>(runs: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let of = |figure: fn(&Self) -> f64| median(runs.clone().map(figure));
        Self { p50_ms: of(|run| run.p50_ms), p99_ms: of(|run| run.p99_ms), round_trips: of(|run| run.round_trips) }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p50 {:.1} ms, p99 {:.1} ms, {:.1} round trips", self.p50_ms, self.p99_ms, self.round_trips)
    }
}

/// Starts the program once, and returns a run at each rate.
fn measure(setup: Setup<'_>, mode: &str, options: &Options) -> Result<Vec<Run>> {
    let (meter, command) = setup.database.metered(ROUND_TRIP);
    let mut live = Live::start(setup, setup.source.pipe()?, command, mode)?;
    for _ in 0..WARM_UP_COMMITS {
        live.send(1, Duration::ZERO)?;
    }
    let mut runs = Vec::new();
    for rate in RATES {
        meter.take();
        live.commits = 0;
        let records = (options.seconds * f64::from(rate)).ceil() as usize;
        let mut latencies = live.send(records, Duration::from_secs(1) / rate)?;
        let round_trips = take_round_trips(&meter) / f64::from(live.commits);
        latencies.sort_by(f64::total_cmp);
        let p99_ms = *latencies.get(records * 99 / 100).context("no samples")?;
        runs.push(Run { p50_ms: median(latencies), p99_ms, round_trips });
    }
    live.finish().map(|()| runs)
}
