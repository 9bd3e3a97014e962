//! What the driver needs to know about the rejections and the replay buffer of the open checkpoint.

use super::{Rejects, buffer::Retention, splitting::Splitting};
use crate::{commit::RuntimeError, connector::position::RecentRejections, error::ErrorScope};

/// The sink's rejection of the open checkpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::job) struct SinkRejection {
    /// It cannot become a dead letter, so further inputs would only be read in vain.
    pub(in crate::job) is_urgent: bool,
    /// More inputs may show that the sink works, or bring the record that the rejected one refers to.
    pub(in crate::job) is_in_doubt: bool,
}

#[derive(Debug, Clone, Copy, Default)]
pub(in crate::job) struct RejectsStatus {
    /// While this is set, outputs are only collected, and a search stages them.
    pub(in crate::job) rejection: Option<SinkRejection>,
    /// Whether a rejection by the sink becomes a dead letter.
    pub(in crate::job) can_divert: bool,
    pub(in crate::job) recent: RecentRejections,
    /// The checkpoints since the sink last rejected one.
    pub(in crate::job) clean_checkpoints: u32,
    pub(in crate::job) retention: Retention, // Whether outputs are kept in memory, or read again after a rewind.
    /// The estimated memory of the outputs, whether or not they are kept.
    pub(in crate::job) output_bytes: u64,
    /// The estimated memory that a search needs.
    pub(in crate::job) replay_bytes: usize,
    /// The outputs must be kept even if they exceed the replay buffer.
    pub(in crate::job) needs_outputs: bool,
    pub(in crate::job) has_all_outputs: bool,
    /// `skip` runs on a source that cannot repeat its input.
    pub(in crate::job) skips_without_replay: bool,
    /// A search can commit the first inputs without running the transform again.
    pub(in crate::job) is_stateless: bool,
    pub(in crate::job) splitting: Splitting, // Whether the source returns batches or single rows, if it can split.
    /// A record with many rows is rejected, so the checkpoint must be read again in smaller parts.
    pub(in crate::job) has_rejected_batch: bool,
    /// The outputs of a rejected checkpoint were not kept, or records must change their size.
    pub(in crate::job) must_rewind: bool,
    /// The reader must copy records, if the source can.
    pub(in crate::job) needs_copies: bool,
    /// Records may be encoded as they are read. They are then gone, so a rejection must lead to a rewind.
    pub(in crate::job) takes_blocks: bool,
}

impl RejectsStatus {
    pub(in crate::job) const fn is_rejecting(&self) -> bool {
        self.rejection.is_some()
    }
}

impl Rejects {
    pub(in crate::job) fn status(&self) -> RejectsStatus {
        let rewinds = self.buffer.retention == Retention::Rewind;
        let is_skipping = self.config.allowance.is_some();
        let has_rejected_batch = self.is_batched() && (self.is_batch_diverted || self.sink_error.is_some());
        let rejection =
            |error| SinkRejection { is_urgent: self.is_error_urgent(), is_in_doubt: self.is_in_doubt(error) };
        RejectsStatus {
            rejection: self.sink_error.as_ref().map(rejection),
            can_divert: self.can_divert(),
            recent: self.recent,
            clean_checkpoints: self.buffer.clean_checkpoints,
            retention: self.buffer.retention,
            output_bytes: self.buffer.output_bytes as u64,
            replay_bytes: self.replay_bytes(),
            needs_outputs: self.needs_outputs(),
            has_all_outputs: self.buffer.outputs.is_complete(),
            skips_without_replay: self.skips_without_replay(),
            is_stateless: !self.traits.step.is_stateful,
            splitting: self.splitting,
            has_rejected_batch,
            must_rewind: (rewinds && self.sink_error.is_some()) || has_rejected_batch || self.can_batch_again(),
            needs_copies: self.is_buffering() || self.traits.step.is_fallible || is_skipping,
            takes_blocks: rewinds && self.splitting == Splitting::Unsupported && !is_skipping,
        }
    }

    fn is_in_doubt(&self, error: &RuntimeError) -> bool {
        // A bounded source fills its checkpoints without waiting.
        if !self.can_divert() || self.config.is_bounded {
            return false;
        }
        match error.staging_scope() {
            None | Some(ErrorScope::Capacity) => false,
            // In a first load, the job has never accepted an input.
            Some(ErrorScope::Record) => self.first_load.is_some(),
            _ => true,
        }
    }
}
