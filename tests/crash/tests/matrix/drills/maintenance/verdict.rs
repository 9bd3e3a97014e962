//! Checks the outputs with new consumers, and writes the summary.

use std::{fs, path::Path};

use ratified_crash::{
    Difference, Settings,
    job::{Connector, INPUT, KafkaMode, Row},
};

use super::{
    BASELINE, KEYS, PARTITIONS, Run,
    pauses::Longest,
    producers::{FOREIGN, REJECTED, VALID},
};
use crate::{
    case::{Checked, Failure},
    drills::given_settings,
    kafka::read_partition,
};

/// The limit of a job's longest pause, as a multiple of the baseline's.
const MAX_RATIO: f64 = 2.0;
/// Rejected inputs can share one abort, and one that begins a checkpoint aborts no rows.
const MIN_ABORT_PERCENT: usize = 20;

pub(super) fn report(run: &Run, outcome: Result<(), String>, file: &Path, origin: &str) -> Checked {
    let mut lines = Vec::new();
    let is_available = check_pauses(run, &mut lines);
    let verdict = if let Err(reason) = outcome {
        lines.push(format!("{reason}, so the outputs were not compared"));
        Settings::NOT_AVAILABLE
    } else if !check_outputs(run, &mut lines) {
        Settings::NOT_EXACT
    } else if check_aborts(run, &mut lines) && is_available {
        Settings::EXACT
    } else {
        Settings::NOT_AVAILABLE
    };
    let last_line = format!("{verdict}; {origin}");
    let summary = format!("{}\n{last_line}", lines.join("\n"));
    fs::write(file, &summary).unwrap();
    // Otherwise `drill-kafka` prints it.
    if given_settings().is_none() {
        eprintln!("{summary}");
    }
    if verdict == Settings::EXACT { Ok(()) } else { Err(Failure(last_line)) }
}

/// Adds the table of pauses and exits, and returns whether all jobs are within the limits.
fn check_pauses(run: &Run, lines: &mut Vec<String>) -> bool {
    let columns = |name: &str, pause: Longest| format!("{name:<18}{:>12.1} s{:>10}", pause.seconds, pause.event);
    let baseline = run.pauses.longest(BASELINE);
    lines.push(format!("{:>32}{:>10}{:>7}{:>7}", "longest pause", "in event", "ratio", "exits"));
    lines.push(columns(INPUT, run.pauses.longest(INPUT)));
    lines.push(columns(BASELINE, baseline));
    let mut is_available = true;
    for job in &run.jobs {
        let pause = run.pauses.longest(&job.output());
        let ratio = pause.seconds / baseline.seconds;
        let mut line = format!("{}{ratio:>7.2}{:>7}", columns(&job.spec.name, pause), job.exits);
        if ratio > MAX_RATIO || job.exits > 0 {
            line += &format!("  FAILED: the limits are a ratio of {MAX_RATIO} and no exit");
            is_available = false;
        }
        lines.push(line);
    }
    is_available
}

/// Adds a line for each topic that differs from the input, and returns whether none does.
fn check_outputs(run: &Run, lines: &mut Vec<String>) -> bool {
    let brokers = run.cluster.kafka.brokers();
    let input = read(&brokers, INPUT, PARTITIONS, false);
    let valid = by_key(&input, |value| value == VALID);
    let letters = by_key(&input, |value| value != VALID);
    let mut is_exact = true;
    for job in &run.jobs {
        for (topic, partitions, expected) in [(job.output(), PARTITIONS, &valid), (job.letters(), 1, &letters)] {
            let found = by_key(&read(&brokers, &topic, partitions, false), |value| value != FOREIGN);
            if found != *expected {
                lines.push(format!("{topic}: {}", describe(expected, &found)));
                is_exact = false;
            }
        }
    }
    if is_exact {
        lines.push(format!("each job has {} rows and {} dead letters, exact and in order", valid.len(), letters.len()));
    }
    is_exact
}

/// Adds a line for each job that commits directly, and returns whether rejected inputs made each one abort rows in
/// Kafka. A staged job rejects a record before its Kafka transaction begins.
fn check_aborts(run: &Run, lines: &mut Vec<String>) -> bool {
    let brokers = run.cluster.kafka.brokers();
    let input = read(&brokers, INPUT, PARTITIONS, false);
    let rejected = by_key(&input, |value| value == REJECTED);
    let in_round_of =
        |n: u64, rows: &[Row]| rows.iter().filter(|row| row.value == VALID && row.n / KEYS == n / KEYS).count();
    let mut has_met_aborts = true;
    for job in
        run.jobs.iter().filter(|job| matches!(job.spec.connector, Connector::Kafka { mode: KafkaMode::Direct, .. }))
    {
        let written = read(&brokers, &job.output(), PARTITIONS, true);
        let aborts = rejected.iter().filter(|n| in_round_of(**n, &written) > in_round_of(**n, &input)).count();
        let mut line =
            format!("{} aborted the rows before {aborts} of {} rejected inputs", job.spec.name, rejected.len());
        if aborts * 100 <= rejected.len() * MIN_ABORT_PERCENT {
            line += &format!("  FAILED: the run needs more than {MIN_ABORT_PERCENT}%");
            has_met_aborts = false;
        }
        lines.push(line);
    }
    has_met_aborts
}

fn read(brokers: &str, topic: &str, partitions: i32, includes_aborted: bool) -> Vec<Row> {
    (0..partitions).flat_map(|partition| read_partition(brokers, topic, partition, includes_aborted)).collect()
}

/// The `n` of each row whose value is wanted. The rows of a key keep their order.
fn by_key(rows: &[Row], is_wanted: impl Fn(f64) -> bool) -> Vec<u64> {
    let mut numbers: Vec<_> = rows.iter().filter(|row| is_wanted(row.value)).map(|row| row.n).collect();
    numbers.sort_by_key(|n| n % KEYS);
    numbers
}

fn describe(expected: &[u64], found: &[u64]) -> String {
    let Difference { lost, duplicated, unexpected } = Difference::between(expected, found);
    let mut parts = Vec::new();
    for (kind, mut rows) in [("lost", lost), ("duplicated", duplicated), ("unexpected", unexpected)] {
        if !rows.is_empty() {
            rows.sort();
            parts.push(format!("{} {kind}, first n={:?}", rows.len(), &rows[..rows.len().min(12)]));
        }
    }
    if parts.is_empty() {
        let (due, early) = expected.iter().zip(found).find(|(due, row)| due != row).unwrap();
        return format!("out of order: n={early} precedes n={due}");
    }
    parts.join("; ")
}
