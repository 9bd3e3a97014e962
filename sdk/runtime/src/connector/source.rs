//! The traits of a source, from which a job reads its records.

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    DeadLetter, RecordSize, Relocate, Relocation, SourceCapabilities, SourceHooks, SourceRecordHooks, hooks::NoHooks,
    relocation::Immovable,
};
use crate::error::Cause;

/// The result of [`Source::read`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Read<R> {
    /// Records, up to the requested number.
    Records(Vec<R>),
    /// No records are available yet.
    Idle,
    /// The source is exhausted.
    End,
}

/// How far a source has read, and how much remains. Unknown values are `None`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceProgress {
    /// A counter of the uncompressed bytes of all records returned. Only its increase during a read is used.
    pub bytes_read: Option<u64>,
    /// The size of the whole input, including the part that earlier runs read.
    pub total_bytes: Option<u64>,
    /// The bytes after the current position, in the same measure as `total_bytes`.
    pub lag_bytes: Option<u64>,
    /// The records after the current position.
    pub lag_records: Option<u64>,
    /// The age of the last record read; zero once the source has caught up.
    pub lag_time: Option<Duration>,
    /// The files whose end is not read yet, because it may be incomplete.
    pub waiting_files: Option<u64>,
    /// Whether another read from the same position may return other records than the last one, such as a new copy of a
    /// table. After an outage, the job does not compare a transform's outputs for these records and the uncommitted
    /// ones after them.
    pub varies_on_replay: bool,
}

impl SourceProgress {
    /// Sets `bytes_read`.
    #[must_use]
    pub fn bytes_read(mut self, bytes: impl Into<Option<u64>>) -> Self {
        self.bytes_read = bytes.into();
        self
    }

    /// Sets `total_bytes`.
    #[must_use]
    pub fn total_bytes(mut self, bytes: impl Into<Option<u64>>) -> Self {
        self.total_bytes = bytes.into();
        self
    }

    /// Sets `lag_bytes`.
    #[must_use]
    pub fn lag_bytes(mut self, bytes: impl Into<Option<u64>>) -> Self {
        self.lag_bytes = bytes.into();
        self
    }

    /// Sets `lag_records`.
    #[must_use]
    pub fn lag_records(mut self, count: impl Into<Option<u64>>) -> Self {
        self.lag_records = count.into();
        self
    }

    /// Sets `lag_time`.
    #[must_use]
    pub fn lag_time(mut self, age: impl Into<Option<Duration>>) -> Self {
        self.lag_time = age.into();
        self
    }

    /// Sets `waiting_files`.
    #[must_use]
    pub fn waiting_files(mut self, count: impl Into<Option<u64>>) -> Self {
        self.waiting_files = count.into();
        self
    }

    /// Sets `varies_on_replay`.
    #[must_use]
    pub const fn varies_on_replay(mut self, varies_on_replay: bool) -> Self {
        self.varies_on_replay = varies_on_replay;
        self
    }
}

/// Consecutive records of one partition. See [`SourceRecordHooks::partition_runs`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionRun {
    /// The topic. Its partitions usually have the same format.
    pub topic: Arc<str>,
    /// The partition's number.
    pub partition: u32,
    /// The number of records.
    pub records: usize,
    /// Whether the topic has other partitions, which other copies of the job may read.
    pub is_shared: bool,
}

impl PartitionRun {
    /// Creates a run.
    pub const fn new(topic: Arc<str>, partition: u32, records: usize, is_shared: bool) -> Self {
        Self { topic, partition, records, is_shared }
    }
}

/// A replayable source, such as `LineSource`. Only `seek`, `read` and `position` are required.
///
/// * The same position yields the same records in the same order, also after a restart. Otherwise `seek` must fail.
///   Only `seek(None)` may yield a newer snapshot, since nothing has been committed then.
/// * A checkpoint commits the position after the last record read.
/// * When a job reads an input again, it checks the number of records and the position after them.
/// * An unparsable record is a value, such as an `Err`, so that the transform can route it.
/// * After a [temporary](Cause::temporary) error, the job calls `seek` again, which must reconnect. Any other error
///   stops the job.
/// * After a [rate limit](Cause::rate_limited), a job waits and calls `read` again.
///
/// ```
/// use async_trait::async_trait;
/// use ratified::{Cause, job::{Read, Source}};
///
/// /// The squares of the numbers below `end`; the position is the next number.
/// struct Squares {
///     next: u64,
///     end: u64,
/// }
///
/// #[async_trait]
/// impl Source for Squares {
///     type Record = u64;
///     type Position = u64;
///
///     async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
///         self.next = position.copied().unwrap_or(0);
///         Ok(())
///     }
///
///     async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
///         let end = self.end.min(self.next + max_records as u64);
///         let squares: Vec<_> = (self.next..end).map(|n| n * n).collect();
///         self.next = end;
///         Ok(if squares.is_empty() { Read::End } else { Read::Records(squares) })
///     }
///
///     fn position(&self) -> u64 {
///         self.next
///     }
/// }
/// ```
///
/// # Optional methods
///
/// Declare what else the source supports in [`capabilities`](Self::capabilities). Everything is off by default.
///
/// | Method | Implement it to |
/// |---|---|
/// | `acknowledge` | Discard records whose output is visible in the sink |
/// | `check_position` | Fail a bad deploy without disturbing the running copy |
/// | `describe` | Show positions to operators as text |
/// | `progress` | Report the lag and the bytes read |
/// | `at_boundary` | Checkpoint only between the source's own transactions |
/// | `relocate` | Support the commands `seek` and `accept` |
/// | `parse_letter` | Support `redrive` |
/// | `release` | Remove a slot or subscription on `reset` |
/// | `record_size`, `split_records` | Count and split a record that holds many rows |
/// | `copy_record`, `advance` | Support dead letters if a second read can change the order |
/// | `record_id` | Detect a second read that returns other records |
#[async_trait]
pub trait Source: Send + 'static {
    /// The record type.
    type Record: Send + 'static;
    /// A position between two records. Keep it small, since every commit stores it. It should identify its file or
    /// table, so that `seek` can reject another one.
    ///
    /// The encoding is exact, including infinities, 128-bit integers and any map keys. A position that does not survive
    /// a round trip, such as NaN or one with a skipped field, fails the first commit.
    type Position: Serialize + DeserializeOwned + PartialEq + fmt::Debug + Clone + Send + Sync + 'static;

    /// Moves to a position; `None` is the beginning. Called at startup, after an outage, and to reread an
    /// input that was rejected or has failed.
    ///
    /// # Errors
    /// A [temporary](Cause::temporary) error for an outage. A position in a file or table that was since replaced must
    /// be a permanent error, and input that has expired unread is [lost](Cause::lost).
    async fn seek(&mut self, position: Option<&Self::Position>) -> Result<(), Cause>;

    /// Checks that the source could continue at this position. A new copy of a job calls this before it replaces a
    /// running one, so it must not disturb that copy. A `seek` follows. The default seeks if the source
    /// [can rewind](SourceCapabilities::can_rewind), and otherwise checks nothing.
    ///
    /// # Errors
    /// As for `seek`.
    async fn check_position(&mut self, position: Option<&Self::Position>) -> Result<(), Cause> {
        if self.capabilities().can_rewind { self.seek(position).await } else { Ok(()) }
    }

    /// Reads up to `max_records` records. Return [`Read::Idle`] instead of waiting long, so that the job can
    /// checkpoint. To be polled less often, declare a [`poll_interval`](SourceCapabilities::poll_interval). A job that
    /// is stopped cancels a call that has not returned after two seconds.
    ///
    /// # Errors
    /// A [temporary](Cause::temporary) error for an outage. Any other error stops the job.
    async fn read(&mut self, max_records: usize) -> Result<Read<Self::Record>, Cause>;

    /// The position after the last record read. It may also advance while the source is idle.
    fn position(&self) -> Self::Position;

    /// Whether the source ends, rewinds, chooses its own start or has boundaries. Everything is off by default.
    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default()
    }

    /// Whether the job may checkpoint at the current position. A source of transactions returns `false` inside one, and
    /// ends a batch at a boundary whenever the batch contains one. A job that is stopped between boundaries discards
    /// everything since its last checkpoint. Declare [`has_boundaries`](SourceCapabilities::has_boundaries) if you
    /// implement this. Default: `true`.
    ///
    /// A source with boundaries has these limits:
    ///
    /// * A rejection by the sink stops the job until an operator runs `skip`.
    /// * Steps other than `parse` can reject or retry an input only if the source implements `copy_record`.
    /// * Each checkpoint must fit the sink's transaction limit.
    fn at_boundary(&self) -> bool {
        true
    }

    /// Copies a record that was just read. A job needs an input a second time for a dead letter or a retry. By default
    /// (`None`) it seeks back and reads the input again.
    ///
    /// Implement this, together with [`advance`](Self::advance), if a second read can return records in another order,
    /// as with interleaved partitions, or other records. The job then keeps copies until the checkpoint and never seeks
    /// during a run.
    fn copy_record(&self, record: &Self::Record) -> Option<Self::Record> {
        let _ = record;
        None
    }

    /// Identifies a record, for example by its primary key. Leave out anything that differs between two reads, such as
    /// the time of the read or a delivery tag.
    ///
    /// When a job reads a batch again for a dead letter or a retry, it checks the number of records and the position
    /// after them. With this method it also compares the ids, so it never takes one record for another. If they differ,
    /// a retry restarts from the last commit, and a dead letter stops the job.
    ///
    /// A job that may need a second read calls this for every record. With the default, `None`, the record is not
    /// compared.
    fn record_id(&self, record: &Self::Record) -> Option<String> {
        let _ = record;
        None
    }

    /// Returns the position after `record`, given the position before it. It is called only with
    /// [copied](Self::copy_record) records. With the default (`None`), a job cannot checkpoint inside a batch of them.
    fn advance(&self, position: &Self::Position, record: &Self::Record) -> Option<Self::Position> {
        let _ = (position, record);
        None
    }

    /// The progress and lag, for metrics and memory limits. It is called around every read, so it must do no I/O.
    fn progress(&self) -> SourceProgress {
        SourceProgress::default()
    }

    /// The size of a record that holds many rows. With the default, `None`, a job counts one row and estimates the
    /// memory from [`progress`](Self::progress).
    fn record_size(&self, record: &Self::Record) -> Option<RecordSize> {
        let _ = record;
        None
    }

    /// With `true`, returns one row per record from the next `seek` on, until it is called with `false`. A job calls
    /// this to find the rejected row of a batch. Declare [`splits_records`](SourceCapabilities::splits_records) if you
    /// implement it. The default does nothing.
    fn split_records(&mut self, is_split: bool) {
        let _ = is_split;
    }

    /// A position as a short text for operators, such as `orders.csv line 120`. Default: its `Debug` format.
    fn describe(&self, position: &Self::Position) -> String {
        format!("{position:?}")
    }

    /// Reports that all output before this position is visible, so the source may discard those records. Also called
    /// with the resumed position after the first `seek`. The default does nothing.
    ///
    /// # Errors
    /// A [temporary](Cause::temporary) error for an outage. Any other error stops the job.
    async fn acknowledge(&mut self, position: &Self::Position) -> Result<(), Cause> {
        let _ = position;
        Ok(())
    }

    /// Computes the position for the commands `seek`, `accept` and `skip`, given the committed one. It is called
    /// without a `seek`, and must change nothing outside the process. `None` leaves the position as it is.
    ///
    /// The default can only return to the start.
    ///
    /// # Errors
    /// The source cannot move there. Say why, and what is possible instead.
    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&Self::Position>,
    ) -> Result<Option<Relocation<Self::Position>>, Cause> {
        match request {
            Relocate::Start => Ok(committed.map(|_| Relocation::back(None, "repeats all input"))),
            Relocate::PastLoss | Relocate::PastFailure => Ok(None),
            _ => {
                Err(Cause::new("this source can only seek to the start; implement Source::relocate for other targets")
                    .attach(Immovable))
            }
        }
    }

    /// Turns a dead letter, which a user may have edited, back into a record for the `redrive` command. It is called
    /// without a `seek`. Content that is still unreadable is a record like any other, or an
    /// [invalid record](Cause::invalid_record).
    ///
    /// # Errors
    /// Any other error ends the command. The default always fails.
    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<Self::Record, Cause> {
        let _ = letter;
        Err(Cause::new("this source cannot read its dead letters back; implement Source::parse_letter"))
    }

    /// Removes what the source keeps for this job, such as a replication slot, for the `reset` command. It must succeed
    /// if there is nothing to remove. `committed` is the position that the command removes next, which shows what
    /// belongs to this job. The default does nothing.
    ///
    /// # Errors
    /// The command fails, and can be repeated.
    async fn release(&mut self, committed: Option<&Self::Position>) -> Result<(), Cause> {
        let _ = committed;
        Ok(())
    }

    /// For the built-in sources. A wrapper returns `self.inner.hooks()`, and any other source leaves the default.
    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        // The value has no size, so this allocates nothing.
        Box::leak(Box::new(NoHooks))
    }

    /// The faster ways in which a built-in source returns records. Leave the default, also in a wrapper, because they
    /// bypass [`read`](Self::read).
    fn record_hooks(&mut self) -> Option<&mut dyn SourceRecordHooks<Record = Self::Record, Position = Self::Position>> {
        None
    }
}
