//! The sizes and intervals of a job.

use std::time::Duration;

use super::DeadLetterBudget;
use crate::size::CheckpointHint;

const MIB: u64 = 1 << 20;

#[derive(Debug, Clone)]
pub(super) struct Limits {
    pub(super) checkpoint_records: u64,
    pub(super) checkpoint_bytes: u64,
    pub(super) checkpoint_interval: Duration,
    pub(super) batch_records: usize,
    pub(super) idle_pause: Duration,
    pub(super) replay_buffer_bytes: usize,
    /// Checkpoints stay under twice the buffer, so that rejections at most double the number of commits. Cleared if the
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
