//! A job and a hand-written loop load the same input.

use std::{cell::Cell, time::Duration};

use anyhow::Result;
use ratified_compare::{Ratio, Report, Sample, interleave, measure};

use crate::{
    Counts,
    database::Database,
    input::{Defects, Input},
    options::Options,
    source::Source,
};

const MAX_MIB: f64 = 64.0;
/// The round trip to a server in another region.
const DISTANT: Duration = Duration::from_millis(20);
/// The round trip to a server in the same region.
const NEARBY: Duration = Duration::from_millis(1);

/// The modes of `sqlx_load` that are compared, and their input.
#[derive(Clone, Copy)]
struct Contest {
    job: &'static str,
    by_hand: &'static str,
    defects: Defects,
}

const CLEAN: Contest = Contest { job: "job", by_hand: "loop", defects: Defects { malformed: 0, overdrafts: 0 } };

/// The loop gets the mean sizes of the job's commits and batches in the same round.
pub(crate) fn throughput(database: &Database, handler: &str, options: &Options, report: &mut Report) -> Result<()> {
    let name = format!("{}, {handler}", database.name);
    let load = |input: &Input, mode: &[&str]| database.load(input, &[&[handler], mode].concat());
    let [job, by_hand] = compare(&name, options, Source::File, CLEAN, load)?;
    let target = if handler == "batch" { 1.0 } else { 0.97 };
    report.ratio(&format!("{name}, speed relative to the loop"), Ratio::of_speeds(&job, &by_hand), target);
    report.at_most(&format!("{name}, peak MiB"), job.peak_mib, MAX_MIB);
    Ok(())
}

/// Like [`throughput`], over a slow network. Commits that are too small show in the records a second.
pub(crate) fn distant(database: &Database, handler: &str, options: &Options) -> Result<()> {
    let name = format!("{}, {handler}, {DISTANT:?} per round trip", database.name);
    let load = |input: &Input, mode: &[&str]| load_over(DISTANT, database, input, handler, mode);
    let [job, by_hand] = compare(&name, options, Source::File, CLEAN, load)?;
    println!("{name}, speed relative to the loop: {}", Ratio::of_speeds(&job, &by_hand));
    Ok(())
}

/// Input with bad records, beside a loop that writes dead letters too.
pub(crate) fn letters(
    database: &Database,
    source: Source<'_>,
    handler: &str,
    options: &Options,
    report: &mut Report,
) -> Result<()> {
    let load = |input: &Input, mode: &[&str]| without_startup(load_over(NEARBY, database, input, handler, mode)?);
    let cases: &[_] = if handler == "batch" { &[("job", 0, 1.1), ("checked", 1, 1.0)] } else { &[("job", 1, 1.0)] };
    for &(job, overdrafts, target) in cases {
        let name = format!("{}, {handler} {source}, 1% malformed and {overdrafts}% rejected", database.name);
        let contest = Contest { job, by_hand: "checked-loop", defects: Defects { malformed: 1, overdrafts } };
        let [job, by_hand] = compare(&name, options, source, contest, load)?;
        report.ratio(&format!("{name}, speed relative to the loop"), Ratio::of_speeds(&job, &by_hand), target);
    }
    Ok(())
}

fn load_over(round_trip: Duration, database: &Database, input: &Input, handler: &str, mode: &[&str]) -> Result<Sample> {
    database.reset();
    let (_meter, mut command) = database.metered(round_trip);
    let sample = measure(command.arg(&input.location).arg(handler).args(mode))?;
    database.check(&input.expected).map(|()| sample)
}

/// Counts the time from the program's first record, so that the result does not depend on the length of the run.
fn without_startup(sample: Sample) -> Result<Sample> {
    Ok(Sample { seconds: Counts::of(&sample)?.seconds, ..sample })
}

fn compare(
    name: &str,
    options: &Options,
    source: Source<'_>,
    contest: Contest,
    load: impl Fn(&Input, &[&str]) -> Result<Sample>,
) -> Result<[Sample; 2]> {
    let input = Input::for_a_round(options, source, contest.defects, |input| load(input, &[contest.job]))?;
    let counts = Cell::new(Counts::default());
    let mut job = || {
        let sample = load(&input, &[contest.job])?;
        counts.set(Counts::of(&sample)?);
        Ok(sample)
    };
    let mut by_hand = || {
        let per_commit = input.records.div_ceil(counts.get().commits).to_string();
        let per_call = input.records.div_ceil(counts.get().calls).to_string();
        load(&input, &[contest.by_hand, &per_commit, &per_call])
    };
    let samples = interleave(options.rounds, [("job", &mut job), ("loop", &mut by_hand)])?;
    let Counts { commits, calls, .. } = counts.get();
    println!("{name}: {} records, {commits} commits, {calls} calls", input.records);
    print_rates(name, &input, &samples);
    Ok(samples)
}

/// `transaction_per_input`, beside a loop that commits each record with its offset.
pub(crate) fn per_input(database: &Database, source: Source<'_>, options: &Options, report: &mut Report) -> Result<()> {
    let name = format!("{}, a transaction per input {source}", database.name);
    let load = |input: &Input, mode: &[&str]| without_startup(database.load(input, &[&["each"], mode].concat())?);
    let [job, by_hand] = compare(&name, options, source, Contest { job: "per-input", ..CLEAN }, load)?;
    report.ratio(&format!("{name}, speed relative to the loop"), Ratio::of_speeds(&job, &by_hand), 0.8);
    Ok(())
}

fn print_rates(name: &str, input: &Input, samples: &[Sample; 2]) {
    let [job, by_hand] = samples.each_ref().map(|sample| input.records as f64 / sample.seconds);
    println!("{name}, records a second: job {job:.0}, loop {by_hand:.0}");
}
