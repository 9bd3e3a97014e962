//! The time from input to commit of a stream into PostgreSQL, against a hand-written loop. The part `latency` draws
//! `docs/images/latency.svg`.

mod chart;
mod soak;
mod stream;

use std::{fs, path::Path, time::Duration};

use anyhow::Result;
use ratified_compare::{Options, Report, median, release_bin, workspace};
use ratified_servers::{Postgres, proxy::Meter};

use self::stream::{Latency, Stream};

/// The label, the program's mode and its interval.
const CONTENDERS: [(&str, &str, Option<&str>); 3] = [
    ("Hand-written loop", "loop", None),
    ("Ratified, checkpoint_interval of 1 ms", "job", Some("1")),
    ("Ratified, default settings", "job", None),
];

fn main() -> Result<()> {
    let options = Options::with_parts(&["latency", "soak"]);
    let program = release_bin("ratified-loads", "follow", &[])?;
    let server = Postgres::start_with(&[("max_prepared_transactions", "0"), ("track_commit_timestamp", "on")]);
    let mut report = Report::default();
    if options.runs("latency") {
        let mut groups = Vec::new();
        for delay_ms in [2, 20] {
            let bars = compare(&server, &program, delay_ms, &options, &mut report)?;
            groups.push((format!("{delay_ms} ms to the database and back"), bars));
        }
        fs::write(workspace().join("docs/images/latency.svg"), chart::draw(&groups)?)?;
    }
    if options.runs("soak") {
        soak::run(&server, options.rows.unwrap_or(soak::LINES), &mut report)?;
    }
    report.finish()
}

fn compare(
    server: &Postgres,
    program: &Path,
    delay_ms: u64,
    options: &Options,
    report: &mut Report,
) -> Result<Vec<(&'static str, Latency)>> {
    let meter = Meter::start(server.address(), Duration::from_millis(delay_ms));
    let url = server.url_at(meter.address());
    let mut rounds: [Vec<Latency>; 3] = Default::default();
    for round in 1..=options.rounds {
        for ((label, mode, interval), results) in CONTENDERS.into_iter().zip(&mut rounds) {
            let args: Vec<&str> = [url.as_str()].into_iter().chain(interval).collect();
            let latency = Stream::start(server, program, mode, &args)?.measure(options.rows.unwrap_or(10_000))?;
            meter.take();
            eprintln!("{delay_ms} ms, round {round}/{}, {label}: {latency:.1?}", options.rounds);
            results.push(latency);
        }
    }
    let [by_hand, eager, default] = &rounds;
    let ratios = eager.iter().zip(by_hand).map(|(ours, theirs)| ours.p50 / theirs.p50);
    report.at_most(&format!("{delay_ms} ms, interval of 1 ms, p50 relative to the loop"), median(ratios), 3.0);
    let medians = |results: &Vec<Latency>| Latency {
        p50: median(results.iter().map(|latency| latency.p50)),
        p99: median(results.iter().map(|latency| latency.p99)),
    };
    report.at_most(&format!("{delay_ms} ms, default settings, p99 in ms"), medians(default).p99, 250.0);
    Ok(CONTENDERS.iter().map(|(label, ..)| *label).zip(rounds.iter().map(medians)).collect())
}
