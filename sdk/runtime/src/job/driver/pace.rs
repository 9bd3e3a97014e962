//! Chooses the size of each read, so that batches are bounded in bytes and in processing time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use super::{
    config::JobConfig,
    policy::{MAX_COLLECTED_BYTES, READS_PER_CHECKPOINT},
};
use crate::{connector::cpu, job::rejects::RejectsStatus};

const BATCH_BYTES: usize = 1 << 20;
/// A source of multi-row records converts one of them per core.
const BYTES_PER_CORE: usize = 512 << 10;
/// Checkpoints and stops wait for the current batch.
const BATCH_TIME: Duration = Duration::from_secs(1);
/// Concurrency drops at the end of each batch, so a batch has at least this many calls per slot.
const CALLS_PER_SLOT: usize = 4;

/// The batch size while the sink rejects records, if the batch of each rejected input is read twice.
const REJECTING_RECORDS: usize = 256;

/// The size of a job's last read. It outlives an attempt, so that a source which fails often still reaches full reads.
#[derive(Debug, Clone, Default)]
pub(in crate::job) struct ReadSize(Arc<AtomicUsize>);

impl ReadSize {
    pub(super) fn get(&self) -> usize {
        self.0.load(Relaxed)
    }

    pub(super) fn set(&self, records: usize) {
        self.0.store(records, Relaxed);
    }

    pub(in crate::job) fn reset(&self) {
        self.set(0);
    }

    pub(in crate::job) fn halve(&self) {
        self.set(self.get() / 2);
    }
}

/// Each stage stores how many inputs would have filled its last batch.
#[derive(Debug)]
pub(super) struct Pace {
    is_adaptive: bool,
    max_records: usize,
    max_bytes: usize,
    /// The inputs that keep an async transform busy; 1 for any other.
    pub(super) min_records: usize,
    /// The size from which reads start to double: that of the last read of the previous attempt, or 0.
    pub(super) first_read: usize,
    by_input_bytes: AtomicUsize,
    by_output_bytes: AtomicUsize,
    by_time: AtomicUsize,
    by_sink: AtomicUsize, // Limits reads if the sink asks for checkpoints of a certain duration.
    is_rejecting: AtomicBool,
    wants_letter_makers: AtomicBool,
    /// The letters of the last batch need no second read.
    are_inputs_kept: AtomicBool,
    /// Whether the transform or the replay buffer needs copies of the inputs.
    needs_copies: AtomicBool,
    /// Whether the writer takes encoded blocks. Only a new reader sees this change to `false`.
    takes_blocks: AtomicBool,
}

impl Pace {
    pub(super) fn new(config: &JobConfig, concurrency: Option<usize>, is_batched: bool) -> Self {
        let is_adaptive = config.reads_ahead || concurrency.is_some();
        let per_checkpoint = usize::try_from(config.checkpoint_records).unwrap_or(usize::MAX);
        let max_records = if is_adaptive { config.batch_records.min(per_checkpoint) } else { config.batch_records };
        let min_records = concurrency.map_or(1, |limit| limit.saturating_mul(CALLS_PER_SLOT).min(per_checkpoint));
        let [by_input_bytes, by_output_bytes, by_time, by_sink] = [usize::MAX; 4].map(AtomicUsize::new);
        Self {
            is_adaptive,
            max_records,
            max_bytes: if is_batched { BATCH_BYTES.max(cpu::threads() * BYTES_PER_CORE) } else { BATCH_BYTES },
            min_records,
            first_read: 0,
            by_input_bytes,
            by_output_bytes,
            by_time,
            by_sink,
            is_rejecting: false.into(),
            wants_letter_makers: false.into(),
            are_inputs_kept: false.into(),
            needs_copies: true.into(),
            takes_blocks: false.into(),
        }
    }

    /// Letter makers occupy the replay buffer, and so shorten checkpoints. That suits a sink that holds a transaction.
    /// Other sinks would write more files.
    pub(super) fn set_rejecting(&self, is_rejecting: bool, holds_transaction: bool) {
        self.is_rejecting.store(is_rejecting, Relaxed);
        self.wants_letter_makers.store(is_rejecting && holds_transaction, Relaxed);
    }

    pub(super) fn wants_letter_makers(&self) -> bool {
        self.wants_letter_makers.load(Relaxed)
    }

    pub(super) fn set_inputs_kept(&self, are_kept: bool) {
        self.are_inputs_kept.store(are_kept, Relaxed);
    }

    /// How many batches of this size make a checkpoint that is collected whole, or 0 if the job collects none. The
    /// writer takes no batch while it writes such a checkpoint, so the next one is read meanwhile.
    pub(super) fn batches_per_checkpoint(&self, inputs: usize) -> usize {
        let Some(by_sink) = self.by_sink.load(Relaxed).checked_mul(READS_PER_CHECKPOINT as usize) else { return 0 };
        let per_full_batch = self.by_input_bytes.load(Relaxed).min(self.by_output_bytes.load(Relaxed));
        let by_bytes = per_full_batch.saturating_mul(MAX_COLLECTED_BYTES as usize / self.max_bytes);
        by_sink.min(by_bytes).checked_div(inputs).unwrap_or(0)
    }

    pub(super) fn set_max_read(&self, records: usize) {
        self.by_sink.store(records, Relaxed);
    }

    pub(super) fn needs_copies(&self) -> bool {
        self.needs_copies.load(Relaxed)
    }

    pub(super) fn takes_blocks(&self) -> bool {
        self.takes_blocks.load(Relaxed)
    }

    /// Makes later reads keep what a rejection would need.
    pub(super) fn follow(&self, rejects: &RejectsStatus) {
        self.needs_copies.store(rejects.needs_copies, Relaxed);
        self.takes_blocks.store(rejects.takes_blocks, Relaxed);
    }

    /// The size of the next read, after `read` records in all. Reads double at first, because no size is known yet.
    pub(super) fn next_read(&self, read: usize) -> usize {
        if !self.is_adaptive {
            return self.max_records;
        }
        let by_bytes = self.by_input_bytes.load(Relaxed).min(self.by_output_bytes.load(Relaxed));
        let reads_twice = self.is_rejecting.load(Relaxed) && !self.are_inputs_kept.load(Relaxed);
        let by_rejections = if reads_twice { REJECTING_RECORDS } else { usize::MAX };
        let by_time = self.by_time.load(Relaxed).min(self.by_sink.load(Relaxed));
        let doubled = read.saturating_add(self.first_read);
        let wanted = doubled.min(by_rejections).min(by_time).min(by_bytes).max(self.min_records);
        // The first reads add up to one full batch, which keeps checkpoints at round numbers.
        wanted.min(if read < self.max_records { self.max_records - read } else { self.max_records })
    }

    pub(super) fn read(&self, inputs: usize, bytes: usize) {
        scale(&self.by_input_bytes, inputs, self.max_bytes as u128, bytes as u128);
    }

    pub(super) fn transformed(&self, inputs: usize, time: Duration) {
        scale(&self.by_time, inputs, BATCH_TIME.as_micros(), time.as_micros());
    }

    pub(super) fn emitted(&self, inputs: usize, bytes: usize) {
        scale(&self.by_output_bytes, inputs, self.max_bytes as u128, bytes as u128);
    }
}

fn scale(limit: &AtomicUsize, inputs: usize, target: u128, actual: u128) {
    if inputs > 0 {
        limit.store(usize::try_from(inputs as u128 * target / actual.max(1)).unwrap_or(usize::MAX), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_grow_to_a_full_batch_and_shrink_for_slow_or_large_records() {
        let pace = Pace::new(&JobConfig { batch_records: 100, ..JobConfig::for_sink(Default::default()) }, None, false);
        assert_eq!([0, 1, 32, 64, 100].map(|read| pace.next_read(read)), [1, 1, 32, 36, 100]);
        pace.transformed(100, 2 * BATCH_TIME);
        assert_eq!(pace.next_read(1000), 50);
        pace.emitted(100, 10 * BATCH_BYTES);
        assert_eq!(pace.next_read(1000), 10);
        pace.read(1, 10 * BATCH_BYTES);
        assert_eq!(pace.next_read(1000), 1);
    }

    #[test]
    fn rejections_shrink_only_batches_that_are_read_twice() {
        let pace = Pace::new(&JobConfig::for_sink(Default::default()), None, false);
        pace.set_rejecting(true, true);
        assert_eq!(pace.next_read(10_000), REJECTING_RECORDS);
        pace.set_inputs_kept(true);
        assert_eq!(pace.next_read(10_000), 2048);
    }

    #[test]
    fn a_collected_checkpoint_is_read_ahead_as_far_as_its_memory_allows() {
        let pace = Pace::new(&JobConfig::for_sink(Default::default()), None, false);
        assert_eq!(pace.batches_per_checkpoint(1000), 0);
        pace.set_max_read(5000);
        assert_eq!([1000, 0].map(|inputs| pace.batches_per_checkpoint(inputs)), [20, 0]);
        pace.emitted(1000, BATCH_BYTES);
        assert_eq!(pace.batches_per_checkpoint(1000), 8);
    }
}
