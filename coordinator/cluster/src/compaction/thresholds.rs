//! The sizes at which a log is compacted, and at which appends wait for compaction.

/// The sizes at which a partition's log is compacted. Reaching either one starts a compaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionThresholds {
    /// The total size of the uncompacted keys and values. The setting `fold_log_bytes` configures it.
    pub bytes: usize,
    /// The number of uncompacted log entries.
    pub entries: u64,
}

impl CompactionThresholds {
    /// The standard value of `entries`. Even short entries need a limit, because a new owner replays them one by one.
    pub const ENTRIES: u64 = 1000;
    /// Appends wait for compaction once the log reaches this multiple of a threshold.
    pub(crate) const BACKPRESSURE_FACTOR: usize = 4;
}
