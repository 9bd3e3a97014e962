//! Chooses the size of each read, so that batches are bounded in bytes and in processing time.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use super::config::JobConfig;
use crate::{connector::cpu, job::rejects::RejectsStatus};

const BATCH_BYTES: usize = 1 << 20;
/// A source of multi-row records converts one of them per core.
const BYTES_PER_CORE: usize = 512 << 10;
/// Checkpoints and stops wait for the current batch.
const BATCH_TIME: Duration = Duration::from_secs(1);
/// Concurrency drops at the end of each batch, so a batch has at least this many calls per slot.
const CALLS_PER_SLOT: usize = 4;

/// The batch size while the sink rejects records. The batch of each rejected input is read twice.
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
            needs_copies: true.into(),
            takes_blocks: false.into(),
        }
    }

    pub(super) fn set_rejecting(&self, is_rejecting: bool) {
        self.is_rejecting.store(is_rejecting, Relaxed);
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
        let by_rejections = if self.is_rejecting.load(Relaxed) { REJECTING_RECORDS } else { usize::MAX };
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
}
