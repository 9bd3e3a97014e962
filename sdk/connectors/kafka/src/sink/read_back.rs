//! Notices committed rows that Kafka has aborted afterwards. All calls block.
//!
//! Kafka can miss a commit in a partition. Those rows stay open, and the producer's next abort there discards them. So
//! after a fence or an abort, the sink reads the first row of its last commit in each partition. The row is lost if
//! only a reader of uncommitted records gets it.
//!
//! The sink cannot write the rows again, because it cannot tell them from another producer's in the same offsets.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use ratified_runtime::SinkError;

use super::{config::Settings, delivered::Partition, markers::Owner, outputs::Outputs, reader::Reader};
use crate::mutex::Mutex;

/// The offsets of a commit's rows in each partition of one topic.
type RowOffsets = BTreeMap<i32, Range<i64>>;

/// What this process has read back.
#[derive(Debug, Default)]
pub(super) struct ReadBack(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// For each partition, the start of the latest rows that are known to be committed.
    starts: BTreeMap<Partition, i64>,
    /// The owners whose last commit was checked as a whole.
    owners: BTreeSet<String>,
}

/// Checks the commit that an owner has found at its start. Later calls do nothing.
pub(super) fn check_once(settings: &Settings, owner: &Owner, committed: &Outputs) -> Result<(), SinkError> {
    if !settings.read_back.0.lock().owners.contains(owner.as_str()) {
        check(settings, committed, |_| true)?;
        settings.read_back.0.lock().owners.insert(owner.as_str().to_owned());
    }
    Ok(())
}

/// Fails with a loss if the last committed rows of a selected partition were aborted. Rows that are still open pass.
pub(super) fn check(
    settings: &Settings,
    committed: &Outputs,
    is_selected: impl Fn(&Partition) -> bool,
) -> Result<(), SinkError> {
    let mut topics = BTreeMap::<_, BTreeMap<_, _>>::new();
    for (partition, rows) in committed.all_last_rows() {
        if is_selected(&partition) && settings.read_back.0.lock().starts.get(&partition) != Some(&rows.start) {
            topics.entry(partition.0).or_default().insert(partition.1, rows);
        }
    }
    let mut lost = Vec::new();
    for (topic, rows) in topics {
        for (partition, rows) in aborted(settings, &topic, rows)? {
            lost.push(format!("{topic} [{partition}] at the offsets {}..{}", rows.start, rows.end));
        }
    }
    if lost.is_empty() {
        return Ok(());
    }
    Err(SinkError::lost(format!(
        "Kafka has missed a commit, and has since aborted the job's rows in {}. A consumer with \
         isolation.level=read_uncommitted still gets them. Produce them again before you accept this loss",
        lost.join(", ")
    )))
}

fn aborted(settings: &Settings, topic: &str, mut rows: RowOffsets) -> Result<RowOffsets, SinkError> {
    let stable = settings.readers.committed.for_queries()?.ends_of(topic, rows.keys().copied())?;
    rows.retain(|partition, rows| stable.get(partition).is_some_and(|stable| *stable > rows.start));
    if rows.is_empty() {
        return Ok(rows);
    }
    let starts = |rows: &RowOffsets| rows.iter().map(|(partition, rows)| (*partition, rows.start)).collect();
    let visible = Reader::open(&settings.brokers)?.has_records_at(topic, starts(&rows))?;
    for (partition, rows) in visible.into_iter().filter_map(|partition| rows.remove_entry(&partition)) {
        settings.read_back.0.lock().starts.insert((topic.to_owned(), partition), rows.start);
    }
    if rows.is_empty() {
        return Ok(rows);
    }
    // Retention or compaction may have removed the row instead. This read comes second, so that counts as no loss.
    let present = Reader::uncommitted(&settings.brokers)?.has_records_at(topic, starts(&rows))?;
    rows.retain(|partition, _| present.contains(partition));
    Ok(rows)
}
