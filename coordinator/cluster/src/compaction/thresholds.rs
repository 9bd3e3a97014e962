//! The sizes at which a log is compacted, and at which appends wait for compaction.

/// How long the log may get before it is folded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactionThresholds {
    /// Bytes of keys and values (`fold_log_bytes`).
    pub bytes: usize,
    /// Entries.
    pub entries: u64,
}

impl CompactionThresholds {
    /// Entries of a log that is to be folded, however short they are: a load reads them one after the other.
    pub const ENTRIES: u64 = 1000;
    /// How often longer than this a log gets before appends wait for the fold.
    pub(crate) const BACKPRESSURE_FACTOR: usize = 4;
}
