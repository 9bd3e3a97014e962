//! A *repair* aborts the open Kafka transaction, which also ends any [leftovers](super::leftovers): rows whose earlier
//! abort Kafka has missed. The caller then writes its rows again. All calls block.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use ratified_runtime::SinkError;
use rdkafka::error::{KafkaError as DriverError, RDKafkaErrorCode as Code};

use super::{
    admin::RETRY_INTERVAL,
    config::Settings,
    delivered::{Partition, Spans},
    leftovers::Finding,
    outputs::Outputs,
    read_back,
    record::{KafkaRecord, Row},
    transactional::Transactional,
};

/// Most transactions of other producers end within this time, which saves the repair.
pub(super) const GRACE: Duration = Duration::from_secs(1);
/// A direct commit checks its partitions when its copy reaches this size, and then drops the copy.
pub(super) const MAX_COPY_BYTES: usize = 8 << 20;
/// The checks of one transaction. Each one after the first follows a repair.
pub(super) const MAX_CHECKS: u32 = 4;

/// Aborts the flushed transaction if its commit could publish aborted rows. After `true`, the caller begins again.
///
/// `guarded` is the part of the committed output whose loss stops the job.
pub(super) fn abort_if_needed(
    producer: &mut Transactional,
    settings: &Settings,
    committed: &Outputs,
    guarded: &Outputs,
    grace: Duration,
) -> Result<bool, SinkError> {
    // The brokers have taken this transaction's rows, so any abort before it has reached these partitions. `read_back`
    // fails if such an abort has discarded committed rows there.
    let unchecked = producer.leftovers.unchecked(producer.written());
    read_back::check(settings, guarded, |partition| unchecked.contains_key(partition))?;
    let deadline = Instant::now() + grace.min(producer.limits.transaction_timeout / 4);
    let (topic, partition) = loop {
        let unchecked = producer.leftovers.unchecked(producer.written());
        let stable = stable_offsets(settings, &unchecked)?;
        match producer.leftovers.check(unchecked, &stable, committed) {
            Finding::Clear => return Ok(false),
            Finding::HasCommittedRows((topic, partition)) => {
                tracing::warn!(
                    topic,
                    partition,
                    "Kafka has missed an earlier commit here; this commit publishes its rows"
                );
                return Ok(false);
            }
            Finding::MayHaveAbortedRows(partition) if Instant::now() >= deadline => break partition,
            Finding::MayHaveAbortedRows(_) => thread::sleep(RETRY_INTERVAL),
        }
    };
    tracing::info!(
        topic,
        partition,
        "an earlier Kafka transaction is open and may be this job's; aborting the batch once to end it"
    );
    if producer.abort_for_repair() { Ok(true) } else { Err(unrepaired()) }
}

pub(super) fn unrepaired() -> SinkError {
    SinkError::indeterminate(
        "an output partition may still have open rows of an aborted Kafka transaction; this transaction was aborted \
         and must be written again",
    )
}

fn stable_offsets(settings: &Settings, written: &Spans) -> Result<BTreeMap<Partition, i64>, SinkError> {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for (topic, partition) in written.keys() {
        topics.entry(topic).or_default().push(*partition);
    }
    let mut stable = BTreeMap::new();
    for (topic, partitions) in topics {
        let ends = settings.readers.committed.for_queries()?.ends_of(topic, partitions)?;
        stable.extend(ends.into_iter().map(|(partition, end)| ((topic.clone(), partition), end)));
    }
    Ok(stable)
}

/// The rows of a direct commit in the staging format, so that a repair can write them again.
#[derive(Default)]
pub(super) struct RowCopy(Vec<u8>);

impl RowCopy {
    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// `target` is an index into the sink's topics.
    pub(super) fn push(&mut self, record: &KafkaRecord, target: usize, partition: i32) -> Result<(), DriverError> {
        let staged = u16::try_from(target).ok().and_then(|target| record.stage(target, partition, &mut self.0));
        staged.ok_or(DriverError::MessageProduction(Code::MessageSizeTooLarge))
    }

    pub(super) fn send(&self, producer: &mut Transactional, topics: &[String]) -> Result<(), DriverError> {
        let mut rows = self.0.as_slice();
        while let Some((row, rest)) = Row::first(rows).map_err(|_| DriverError::Canceled)? {
            producer.send_row(topics.get(row.target).ok_or(DriverError::Canceled)?, &row)?;
            rows = rest;
        }
        Ok(())
    }
}
