//! Decides when a checkpoint is due, from counts and times. It does no I/O, and reads no clock.
//!
//! [`CheckpointPolicy::due`] lists the rules. `cadence.rs` computes the times, and `write_limit.rs` the size that a
//! sink's write time allows.

mod cadence;
#[cfg(test)]
mod tests;
mod write_limit;

use std::time::Duration;

use tokio::time::Instant;

pub(super) use self::{
    cadence::{Arrival, MAX_COLLECTED_BYTES},
    write_limit::READS_PER_CHECKPOINT,
};
use self::{
    cadence::{Cadence, Open},
    write_limit::WriteLimit,
};
use super::config::JobConfig;
use crate::{
    connector::Capabilities,
    job::{
        progress::Totals,
        rejects::{RejectsStatus, Retention, Splitting},
    },
};

/// The sink idles during each checkpoint, but a large one takes long to repeat after a rejection. So automatic
/// checkpoints grow by this factor once as many in a row had no rejection.
const GROWTH: u32 = 5;
/// Every checkpoint stores the whole state. Its input is at least this many times as large, so that the work stays
/// proportional to the input.
const INPUT_PER_STATE: u64 = 8;
const LARGE_STATE_BYTES: u64 = 1 << 20;
/// A checkpoint of this many inputs is large enough to evaluate a rejection.
const EVIDENCE_INPUTS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Due {
    SinkFull,
    /// Writing more would exceed the sink's write time.
    WriteTime,
    /// The sink's error cannot become a dead letter.
    Rejection,
    /// The job is closing in on a rejected row.
    Narrowing,
    ReplayBufferFull,
    Size,
    /// After repeated failures of a step, checkpoints start small.
    SlowStart,
    Time,
    /// A timer fires only between checkpoints.
    Timer,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct OpenCheckpoint {
    pub(super) totals: Totals,
    pub(super) rejects: RejectsStatus,
    /// 0 if the sink reports none.
    pub(super) staged_bytes: u64,
    pub(super) state_bytes: u64,
    pub(super) is_sink_full: bool,
    pub(super) has_transaction: bool,
    /// The next batch has been read and transformed.
    pub(super) has_next_batch: bool,
    pub(super) is_timer_due: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cost {
    pub(super) total: Duration,
    /// Sending its records, or the search for the rejected ones.
    pub(super) writing: Duration,
    /// Everything but sending its records for the first time.
    pub(super) committing: Duration,
    pub(super) state_bytes: u64,
}

pub(super) struct CheckpointPolicy<'c> {
    config: &'c JobConfig,
    cadence: Cadence,
    /// Set if the sink has a write time. Each checkpoint is then collected whole.
    write_limit: Option<WriteLimit>,
    /// Limits a checkpoint after a slow start.
    max_inputs: u64,
    /// Outputs are collected before they are sent, because the sink holds a transaction once it has any.
    pub(super) collects: bool,
}

impl<'c> CheckpointPolicy<'c> {
    pub(super) fn new(config: &'c JobConfig, sink: &Capabilities, is_bounded: bool, now: Instant) -> Self {
        Self {
            config,
            cadence: Cadence::new(config, is_bounded, now).at_most(sink.checkpoint_hint.max_interval),
            write_limit: config.write_time().map(|time| WriteLimit::new(time, config.sink_min_write_time)),
            max_inputs: u64::MAX,
            collects: sink.holds_transaction,
        }
    }

    /// Starts with a checkpoint of one input, and doubles their size.
    pub(super) const fn start_slowly(&mut self) {
        self.max_inputs = 1;
    }

    pub(super) fn due(&self, now: Instant, open: &OpenCheckpoint) -> Option<Due> {
        // The estimate stands in for a sink that reports no bytes.
        let bytes = if open.staged_bytes > 0 { open.staged_bytes } else { open.rejects.output_bytes };
        let is_at_limit = |limit: WriteLimit| open.totals.records_out >= limit.records || bytes >= MAX_COLLECTED_BYTES;
        let is_large = self.has_reached_size(open) || bytes >= self.config.checkpoint_bytes;
        let rules = [
            (Due::SinkFull, open.is_sink_full),
            (Due::WriteTime, self.write_limit.is_some_and(is_at_limit)),
            (Due::Rejection, open.rejects.rejection.is_some_and(|rejection| rejection.is_urgent)),
            (Due::Narrowing, has_reached_narrowed_size(open)),
            (Due::ReplayBufferFull, self.is_replay_buffer_full(open)),
            (Due::Size, is_large && !self.is_small_for_state(open, bytes)),
            (Due::SlowStart, open.totals.records_in >= self.max_inputs),
            (Due::Time, self.is_time_up(now, open)),
            (Due::Timer, open.is_timer_due),
        ];
        rules.into_iter().find_map(|(reason, applies)| applies.then_some(reason))
    }

    fn is_replay_buffer_full(&self, open: &OpenCheckpoint) -> bool {
        open.rejects.needs_outputs && open.rejects.replay_bytes > self.config.replay_buffer_bytes
    }

    /// `has_default_sizes` means that the program has set no size, and `sizes_checkpoints` that the sink has none
    /// either. `Retention::Rewind` keeps no outputs. `KeepFor` keeps them for a while after a rejection.
    fn has_reached_size(&self, open: &OpenCheckpoint) -> bool {
        let JobConfig { checkpoint_records, replay_buffer_bytes, sizes_checkpoints, has_default_sizes, .. } =
            *self.config;
        let RejectsStatus { retention, clean_checkpoints, replay_bytes, can_divert, .. } = open.rejects;
        // A checkpoint that keeps its outputs would need more memory to grow.
        let grows = sizes_checkpoints && retention == Retention::Rewind && clean_checkpoints >= GROWTH;
        let scale = if grows { GROWTH } else { 1 };
        let has_enough_rows = open.totals.rows_in / u64::from(scale) >= checkpoint_records;
        // True from 5/3 of the buffer. Below twice the buffer, rejections at most double the number of commits.
        let is_near_twice_the_buffer = replay_bytes / scale as usize / 5 * 3 > replay_buffer_bytes;
        // After a rejection another search is likely, and needs memory for its queues and dead letters.
        let crowds_search = matches!(retention, Retention::KeepFor(_)) && replay_bytes > replay_buffer_bytes / 4 * 3;
        has_enough_rows
            || (sizes_checkpoints && can_divert && is_near_twice_the_buffer)
            || (has_default_sizes && crowds_search)
    }

    fn is_small_for_state(&self, open: &OpenCheckpoint, output_bytes: u64) -> bool {
        let bytes = open.totals.bytes_in.max(output_bytes);
        self.config.has_default_sizes
            && open.state_bytes >= LARGE_STATE_BYTES
            && bytes / INPUT_PER_STATE < open.state_bytes
    }

    /// A collected checkpoint also takes the batches that have already been read.
    fn is_time_up(&self, now: Instant, open: &OpenCheckpoint) -> bool {
        let is_collecting = self.collects && !open.has_transaction;
        let takes_more = is_collecting && open.has_next_batch && now < self.cadence.latest();
        now >= self.due_at(now, open) && !takes_more
    }

    /// When the checkpoint is due, unless another batch arrives first.
    pub(super) fn due_at(&self, now: Instant, open: &OpenCheckpoint) -> Instant {
        self.cadence.due_at(Open {
            may_be_prompt: open.totals.records_in > 0 && !self.awaits_evidence(now, open),
            has_letters: has_letters(open),
            holds_transaction: self.collects && open.has_transaction,
        })
    }

    /// A checkpoint that ends when the source is idle may be too small to tell a bad record from a broken sink. It then
    /// lasts its full interval. A rejection is *in doubt* if more inputs may show that the sink works.
    fn awaits_evidence(&self, now: Instant, open: &OpenCheckpoint) -> bool {
        self.config.is_prompt
            && open.rejects.rejection.is_some_and(|rejection| rejection.is_in_doubt)
            && open.totals.records_in < EVIDENCE_INPUTS
            && now < self.cadence.latest()
    }

    /// Whether a checkpoint that was due should stay open, now that the sink has seen it.
    pub(super) fn postpones(&self, now: Instant, open: &OpenCheckpoint) -> bool {
        let is_large =
            self.has_reached_size(open) || has_reached_narrowed_size(open) || self.is_replay_buffer_full(open);
        !is_large && self.awaits_evidence(now, open)
    }

    /// Whether to send the collected outputs before the checkpoint is due.
    pub(super) fn should_begin(&self, now: Instant, collected_bytes: u64, unsized_records: usize) -> bool {
        self.cadence.should_begin(now, collected_bytes, unsized_records)
    }

    /// Whether to begin the transaction at the coordinator while outputs are still collected.
    pub(super) fn should_reserve(&self, now: Instant, due_at: Instant) -> bool {
        self.collects && Cadence::is_imminent(now, due_at)
    }

    pub(super) fn max_read(&self) -> usize {
        self.write_limit.map_or(usize::MAX, WriteLimit::max_read)
    }

    pub(super) fn received(&mut self, now: Instant, batch: Arrival) {
        self.cadence.received(now, batch);
    }

    pub(super) fn waited_for_source(&mut self, time: Duration) {
        self.cadence.waited(time);
    }

    /// Starts a checkpoint that follows no commit.
    pub(super) fn restart(&mut self, now: Instant) {
        self.cadence.restart(now);
    }

    /// Starts the next checkpoint. `sealed` is the last one as it was before its commit.
    pub(super) fn committed(&mut self, now: Instant, sealed: &OpenCheckpoint, cost: Cost) {
        self.cadence.wrote_state(cost.state_bytes);
        self.cadence.committed(now, cost.committing, has_letters(sealed));
        if let Some(limit) = &mut self.write_limit {
            let overhead = cost.total.saturating_sub(cost.writing).min(self.cadence.cost());
            limit.measured(sealed.totals.records_out, cost.writing, overhead);
        }
        // If the sink consumes its records, only a checkpoint of one input shows `skip` which input it rejects. With
        // state, only such a checkpoint is sure to end before a second rejected input.
        let rejects = sealed.rejects;
        let sink_borrows = sealed.totals.records_out > 0 && !rejects.is_rejecting() && rejects.has_all_outputs;
        if (sink_borrows && rejects.is_stateless) || !rejects.skips_without_replay {
            self.max_inputs = self.max_inputs.saturating_mul(2);
        }
    }
}

const fn has_reached_narrowed_size(open: &OpenCheckpoint) -> bool {
    matches!(open.rejects.splitting, Splitting::Batches { max_rows, .. } if open.totals.rows_in >= max_rows)
}

const fn has_letters(open: &OpenCheckpoint) -> bool {
    open.totals.rejected > 0 || open.rejects.is_rejecting()
}
