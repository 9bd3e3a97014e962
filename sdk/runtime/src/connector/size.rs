//! Sizes that connectors report to a job.

use std::time::Duration;

/// The size of one record, such as an Arrow batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordSize {
    /// The rows that the record holds.
    pub rows: u64,
    /// The memory that the record occupies.
    pub bytes: usize,
}

impl RecordSize {
    /// A record of this many rows and bytes.
    pub const fn new(rows: u64, bytes: usize) -> Self {
        Self { rows, bytes }
    }
}

/// The checkpoint limits that suit a sink. The first limit reached ends a checkpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckpointHint {
    /// Input rows per checkpoint.
    pub records: Option<u64>,
    /// [Staged bytes](crate::SinkWriter::staged_bytes) per checkpoint.
    pub bytes: Option<u64>,
    /// The time between checkpoints.
    pub interval: Option<Duration>,
}

impl CheckpointHint {
    /// Sets the input rows per checkpoint.
    #[must_use]
    pub const fn records(mut self, count: u64) -> Self {
        self.records = Some(count);
        self
    }

    /// Sets the staged bytes per checkpoint.
    #[must_use]
    pub const fn bytes(mut self, bytes: u64) -> Self {
        self.bytes = Some(bytes);
        self
    }

    /// Sets the time between checkpoints.
    #[must_use]
    pub const fn interval(mut self, interval: Duration) -> Self {
        self.interval = Some(interval);
        self
    }

    /// The larger of each limit: small checkpoints harm a table format more than large ones harm a database.
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            records: self.records.max(other.records),
            bytes: self.bytes.max(other.bytes),
            interval: self.interval.max(other.interval),
        }
    }
}
