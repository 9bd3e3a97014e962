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
    /// Staged bytes per checkpoint.
    pub bytes: Option<u64>,
    /// The time between checkpoints.
    pub interval: Option<Duration>,
    /// Whether small commits are cheap and leave nothing behind. A job then also commits whenever its source has no
    /// more input, at most ten times a second, unless the program sets an interval.
    pub is_prompt: bool,
    /// The longest time between checkpoints, even if the program sets a longer interval.
    pub max_interval: Option<Duration>,
    /// The time that writing one checkpoint should take, for a sink whose transaction holds locks. A job then collects
    /// each checkpoint before it writes, and sizes it by the measured speed, unless the program sets a size.
    pub write_time: Option<Duration>,
    /// A shorter write time, for a sink that is faster in small transactions. A job goes down to it as long as commits
    /// take a negligible part of the time. It does not if another sink of the job, or that of its dead letters, prefers
    /// large ones.
    pub min_write_time: Option<Duration>,
    /// The records per write, unless the program sets a size of checkpoints or batches. Default: 2,048.
    pub batch_records: Option<usize>,
    /// Whether each input needs a transaction of its own, even if the program sets a size. A source with boundaries
    /// commits at each boundary instead.
    pub is_per_input: bool,
    /// Whether that also applies to the records of one [`Page`](crate::job::Page).
    pub splits_pages: bool,
    /// Whether a commit costs the destination little more than its records, so that a prompt job may commit at once.
    pub(crate) has_cheap_commits: bool,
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

    /// Sets `max_interval`.
    #[must_use]
    pub const fn max_interval(mut self, interval: Duration) -> Self {
        self.max_interval = Some(interval);
        self
    }

    /// Sets `write_time`.
    #[must_use]
    pub const fn write_time(mut self, time: Duration) -> Self {
        self.write_time = Some(time);
        self
    }

    /// Sets `min_write_time`.
    #[must_use]
    pub const fn min_write_time(mut self, time: Duration) -> Self {
        self.min_write_time = Some(time);
        self
    }

    /// Sets the records per write.
    #[must_use]
    pub const fn batch_records(mut self, count: usize) -> Self {
        self.batch_records = Some(count);
        self
    }

    /// Sets `is_per_input`.
    #[must_use]
    pub const fn per_input(mut self, is_per_input: bool) -> Self {
        self.is_per_input = is_per_input;
        self
    }

    /// Sets `is_prompt`.
    #[must_use]
    pub const fn prompt(mut self, is_prompt: bool) -> Self {
        self.is_prompt = is_prompt;
        self
    }

    /// The larger of each limit: small checkpoints harm a table format more than large ones harm a database.
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            records: self.records.max(other.records),
            bytes: self.bytes.max(other.bytes),
            interval: self.interval.max(other.interval),
            is_prompt: self.is_prompt && other.is_prompt,
            has_cheap_commits: self.has_cheap_commits && other.has_cheap_commits,
            is_per_input: self.is_per_input || other.is_per_input,
            splits_pages: self.splits_pages || other.splits_pages,
            max_interval: self.max_interval.into_iter().chain(other.max_interval).min(),
            write_time: self.write_time.into_iter().chain(other.write_time).min(),
            min_write_time: self.min_write_time.zip(other.min_write_time).map(|(own, other)| own.max(other)),
            batch_records: self.batch_records.zip(other.batch_records).map(|(own, other)| own.min(other)),
        }
    }
}
