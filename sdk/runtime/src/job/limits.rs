//! The sizes and intervals of a job.

use std::time::Duration;

use super::DeadLetterBudget;
use crate::connector::CheckpointHint;

const MIB: u64 = 1 << 20;
/// The sink idles during each checkpoint, but a large one takes long to repeat after a rejection. So default checkpoints
/// grow by this factor once as many in a row had no rejection.
const GROWTH: u32 = 5;

#[derive(Debug, Clone)]
pub(super) struct Limits {
    pub(super) checkpoint_records: u64,
    pub(super) checkpoint_bytes: u64,
    pub(super) checkpoint_interval: Duration,
    pub(super) batch_records: usize,
    pub(super) idle_pause: Duration,
    pub(super) replay_buffer_bytes: usize,
    /// Checkpoints start under twice the buffer, so that rejections at most double the number of commits. Cleared if the
    /// sink or the user chooses a size.
    pub(super) follows_buffer: bool,
    pub(super) budget: Option<DeadLetterBudget>,
    pub(super) is_pipelined: bool,
    /// The job was built by `Job::named`. It stores readable positions, and a stop interrupts its start.
    pub(super) is_named: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            checkpoint_records: 10_000,
            checkpoint_bytes: u64::MAX,
            checkpoint_interval: Duration::from_secs(10),
            batch_records: 512,
            idle_pause: Duration::from_millis(50),
            replay_buffer_bytes: 64 << 20,
            follows_buffer: false,
            budget: None,
            is_pipelined: false,
            is_named: false,
        }
    }
}

impl Limits {
    /// Whether a checkpoint is large enough. `recovery_bytes` is 0 for a job without dead letters.
    pub(super) fn is_reached(&self, rows: u64, recovery_bytes: usize, clean_checkpoints: u32) -> bool {
        let scale = if self.follows_buffer && clean_checkpoints >= GROWTH { GROWTH } else { 1 };
        rows / u64::from(scale) >= self.checkpoint_records
            || (self.follows_buffer && recovery_bytes / scale as usize / 5 * 3 > self.replay_buffer_bytes)
    }

    /// The defaults of `Job::named`.
    pub(super) fn tuned(hint: CheckpointHint) -> Self {
        let defaults = Self::default();
        Self {
            checkpoint_records: hint.records.unwrap_or(if hint.bytes.is_some() { u64::MAX } else { 100_000 }).max(1),
            checkpoint_bytes: hint.bytes.unwrap_or(128 * MIB).max(1),
            checkpoint_interval: hint.interval.unwrap_or(defaults.checkpoint_interval),
            batch_records: 2048,
            replay_buffer_bytes: hint.bytes.unwrap_or(0).clamp(20 * MIB, 64 * MIB) as usize,
            follows_buffer: hint.bytes.is_none(),
            is_pipelined: true,
            is_named: true,
            ..defaults
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_default_checkpoints_follow_the_buffer_and_grow_while_nothing_is_rejected() {
        let cases = [(99_999, 33, 0), (100_000, 0, 4), (1, 34, 4), (499_999, 166, 5), (500_000, 0, 9), (1, 167, 9)];
        let reached = |limits: &Limits| cases.map(|(rows, mib, clean)| limits.is_reached(rows, mib << 20, clean));
        let defaults = Limits::tuned(CheckpointHint::default());
        assert_eq!(reached(&defaults), [false, true, true, false, true, true]);
        assert_eq!(reached(&Limits { follows_buffer: false, ..defaults }), [false, true, false, true, true, false]);
    }
}
