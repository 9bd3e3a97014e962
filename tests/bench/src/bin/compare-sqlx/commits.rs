//! What a commit of one record costs the server: bytes of its log, and round trips for a dead letter.

use std::{process::Command, thread, time::Duration};

use anyhow::Result;
use ratified_compare::{Coordinator, Ratio, Report, median};

use crate::{
    live::{Live, Setup, take_round_trips},
    options::Options,
    source::Source,
};

/// A multiple of the number of partitions.
const COMMITS: u64 = 96;
const WARM_UP_COMMITS: u64 = 3;
/// Longer than the requests that a job sends after its output has become visible.
const SETTLE_TIME: Duration = Duration::from_millis(150);

/// Where a job keeps its state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Destination,
    Directory,
    Coordinator,
}

impl Place {
    pub(crate) const NAMES: [&str; 3] = ["no-disk", "state-dir", "coordinator"];

    pub(crate) fn named(name: &str) -> Self {
        match name {
            "state-dir" => Self::Directory,
            "coordinator" => Self::Coordinator,
            _ => Self::Destination,
        }
    }

    const fn description(self) -> &'static str {
        match self {
            Self::Destination => "without a disk",
            Self::Directory => "with a state directory",
            Self::Coordinator => "with a shared coordinator",
        }
    }
}

pub(crate) fn log_bytes(setup: Setup<'_>, places: &[Place], options: &Options, report: &mut Report) -> Result<()> {
    let commits = options.rows.unwrap_or(COMMITS);
    let mut loop_bytes = Vec::new();
    let mut job_bytes = vec![Vec::new(); places.len()];
    for _ in 0..options.rounds {
        for (place, bytes) in places.iter().zip(&mut job_bytes) {
            bytes.push(logged_by_job(setup, *place, commits)?);
        }
        loop_bytes.push(logged(setup, setup.database.program(), "follow-loop", commits)?);
    }
    let target = match (setup.database.name, setup.source) {
        ("mariadb", Source::File) => 2.2,
        ("mariadb", _) => 2.5,
        (_, Source::File) => 1.5,
        _ => 2.0,
    };
    for (place, bytes) in places.iter().zip(job_bytes) {
        let name = format!("{setup}, {}, log bytes of a commit", place.description());
        let relative = Ratio::of(bytes.iter().zip(&loop_bytes).map(|(job, by_hand)| job / by_hand));
        println!("{name}: job {:.0}, loop {:.0}", median(bytes), median(loop_bytes.iter().copied()));
        report.cost(&format!("{name} relative to the loop"), relative, target);
    }
    Ok(())
}

fn logged_by_job(setup: Setup<'_>, place: Place, commits: u64) -> Result<f64> {
    let dir = tempfile::tempdir()?;
    let coordinator = (place == Place::Coordinator).then(Coordinator::start).transpose()?;
    let mut command = setup.database.program();
    // This only shortens the run: each record waits for the commit of the one before it.
    command.env("BENCH_INTERVAL_MS", "1");
    if place != Place::Destination {
        command.env("BENCH_STATE_DIR", dir.path());
    }
    if let Some(coordinator) = &coordinator {
        command.env("BENCH_COORDINATOR", &coordinator.url);
    }
    logged(setup, command, "follow", commits)
}

/// The mean bytes per commit.
fn logged(setup: Setup<'_>, command: Command, mode: &str, commits: u64) -> Result<f64> {
    let mut live = Live::start(setup, setup.source.pipe()?, command, mode)?;
    let mut log_after = |commits| {
        for _ in 0..commits {
            live.send(1, Duration::ZERO)?;
        }
        setup.database.log_bytes()
    };
    let before = log_after(WARM_UP_COMMITS)?;
    let after = log_after(commits)?;
    live.finish().map(|()| (after - before) as f64 / commits as f64)
}

/// Commits of one record take turns with commits that also have a malformed one.
pub(crate) fn letter_round_trips(setup: Setup<'_>, options: &Options, report: &mut Report) -> Result<()> {
    let (meter, command) = setup.database.metered(Duration::ZERO);
    let mut live = Live::start(setup, setup.source.batching_pipe()?, command, "follow")?;
    let settled_trips = || {
        thread::sleep(SETTLE_TIME);
        take_round_trips(&meter)
    };
    live.send_with_malformed()?;
    settled_trips();
    let mut clean = Vec::new();
    let mut with_letter = Vec::new();
    for _ in 0..options.rounds {
        live.send(1, Duration::ZERO)?;
        clean.push(settled_trips());
        live.send_with_malformed()?;
        with_letter.push(settled_trips());
    }
    live.finish()?;
    let [clean, with_letter] = [clean, with_letter].map(median);
    println!("{setup}, round trips of a commit: {clean}, and {with_letter} with a dead letter");
    report.at_most(&format!("{setup}, further round trips for dead letters"), with_letter - clean, 2.0);
    Ok(())
}
