//! The runs of the check. No I/O.

use std::ops::Range;

use super::report::Suspect;

/// Each takeover needs a run of its own, so a large sample gets only this many.
const MAX_TAKEOVERS: usize = 32;

pub(super) struct Run {
    pub(super) name: String,
    pub(super) steps: Vec<Step>,
}

/// One transaction.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) records: Range<usize>,
    pub(super) writer: Writer,
    pub(super) calls: Calls,
    pub(super) ending: Ending,
    /// The likely cause of a difference after this step.
    pub(super) suspect: Suspect,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    Same,
    /// A new sink replaces the run's sink.
    Restarted,
    /// A new sink applies only this step.
    Second,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Calls {
    PerRecord,
    /// Each record is written, rolled back to a savepoint and written again.
    TwicePerRecord,
    Batch,
    /// What the handler writes beside the records that it names as rejects is kept, as in a job's search.
    BatchWithRejects,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Commit,
    Rollback,
}

/// Transactions of up to `size` records.
fn commits(records: Range<usize>, size: usize, suspect: Suspect) -> impl Iterator<Item = Step> {
    let end = records.end;
    records.step_by(size.max(1)).map(move |start| Step {
        records: start..end.min(start + size),
        writer: Writer::Same,
        calls: Calls::PerRecord,
        ending: Ending::Commit,
        suspect,
    })
}

fn run(name: impl Into<String>, steps: impl Iterator<Item = Step>) -> Run {
    Run { name: name.into(), steps: steps.collect() }
}

fn retried(step: Step) -> [Step; 2] {
    [Step { ending: Ending::Rollback, ..step.clone() }, step]
}

fn batched(step: Step) -> Step {
    Step { calls: Calls::Batch, ..step }
}

pub(super) fn first(count: usize) -> Run {
    run("one transaction per record", commits(0..count, 1, Suspect::Error))
}

pub(super) fn again(count: usize) -> Run {
    run("one transaction per record, again", commits(0..count, 1, Suspect::Unrepeatable))
}

/// Each run adds one difficulty to those before it, so the first run that differs identifies the mistake.
/// `is_per_input` is set for a sink that commits each input alone, and `is_batch` for a handler that takes batches.
pub(super) fn runs(count: usize, is_batch: bool, is_per_input: bool) -> Vec<Run> {
    let all = |size, suspect| commits(0..count, size, suspect);
    let restarted = |step| Step { writer: Writer::Restarted, ..step };
    let mut runs = vec![
        run("a new sink for each record", all(1, Suspect::Memory).map(restarted)),
        run("a rollback after each record", all(1, Suspect::UndoneCache).flat_map(retried)),
    ];
    if !is_per_input {
        // The last record of a key can hide an earlier difference, so shorter transactions follow.
        let sizes = [count, 2, 3, 5];
        for size in sizes {
            runs.push(run(format!("transactions of {size} records"), all(size, Suspect::SharedTransaction)));
        }
        let twice = |step| Step { calls: Calls::TwicePerRecord, ..step };
        runs.push(run("a rollback of all records", all(count, Suspect::UndoneCache).flat_map(retried)));
        runs.push(run("a rollback to a savepoint after each record", all(count, Suspect::UndoneCache).map(twice)));
        if is_batch {
            for size in sizes {
                runs.push(run(format!("batches of {size} records"), all(size, Suspect::Batch).map(batched)));
            }
            runs.push(run("a rollback of a batch", all(count, Suspect::UndoneCache).map(batched).flat_map(retried)));
        }
    }
    let size = if is_per_input { 1 } else { count };
    if is_batch {
        let keeping = |step| Step { calls: Calls::BatchWithRejects, ..step };
        for size in [size, size.min(2)] {
            runs.push(run(format!("batches of {size} with named rejects"), all(size, Suspect::Rejects).map(keeping)));
        }
    }
    for index in (0..count).step_by(count.div_ceil(MAX_TAKEOVERS).max(1)) {
        let suspect = if is_batch { Suspect::Batch } else { Suspect::SharedTransaction };
        let before = commits(0..index, size, suspect).map(batched);
        let taken = commits(index..index + 1, 1, Suspect::Memory).map(|step| Step { writer: Writer::Second, ..step });
        let after = commits(index + 1..count, size, Suspect::StaleCache);
        runs.push(run(format!("a second sink applies records[{index}]"), before.chain(taken).chain(after)));
    }
    runs
}
