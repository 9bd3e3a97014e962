//! The CPU time and the requests of a job whose input has stopped growing.

use std::{fs, thread, time::Duration};

use anyhow::{Context as _, Result};
use ratified_compare::Report;

use crate::{
    live::{Live, Setup, take_round_trips},
    source::{Pipe, Source},
};

/// By then a job polls at its slowest rate.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// Linux counts CPU time in hundredths of a second, so this resolves 0.1% of a core.
const SECONDS: u32 = 10;

pub(crate) fn run(setup: Setup<'_>, report: &mut Report) -> Result<()> {
    let (database, command) = setup.database.metered(Duration::ZERO);
    let mut pipe = setup.source.pipe()?;
    let mut broker = None;
    if let (Source::Kafka(cluster), Pipe::Topic(topic)) = (setup.source, &mut pipe) {
        topic.read_through(broker.insert(cluster.kafka().meter(0)).address());
    }
    let live = Live::start(setup, pipe, command, "follow")?;
    let after = |time| {
        thread::sleep(time);
        let ticks = cpu_ticks(live.program.0.id())?;
        anyhow::Ok((ticks, take_round_trips(&database), broker.as_ref().map(take_round_trips)))
    };
    let (ticks_before, ..) = after(QUIET_TIME)?;
    let (ticks, to_database, to_broker) = after(Duration::from_secs(SECONDS.into()))?;
    live.finish()?;
    let to_broker = to_broker.map(|count| format!(", {count} to the broker")).unwrap_or_default();
    println!("{setup}, idle, requests in {SECONDS} s: {to_database} to the database{to_broker}");
    report.at_most(&format!("{setup}, idle, percent of a core"), (ticks - ticks_before) / f64::from(SECONDS), 1.0);
    Ok(())
}

/// User and system time.
fn cpu_ticks(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, after_name) = stat.rsplit_once(')').context("the process has no name")?;
    after_name.split_whitespace().skip(11).take(2).map(|ticks| Ok(ticks.parse::<f64>()?)).sum()
}
