//! Where records come from.

use std::{fmt, time::Duration};

use async_trait::async_trait;
use serde::{Serialize, de::DeserializeOwned};

use crate::{error::Cause, size::RecordSize};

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
}

/// A replayable source, such as [`LineSource`](super::LineSource) or [`MemorySource`].
///
/// * The same position yields the same records in the same order, also after a restart. Otherwise `seek` must fail.
///   Only `seek(None)` may yield a newer snapshot, since nothing has been committed then.
/// * A checkpoint commits the position after the last record read.
/// * An unparsable record is a value, such as an `Err`, so that the transform can route it.
/// * After a [temporary](Cause::temporary) error, a supervised job calls `seek` again, which must reconnect.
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

    /// Moves to a position; `None` is the beginning. Called at startup, and to reread inputs after a rejection.
    ///
    /// # Errors
    /// Any error stops the job. A position in a file or table that was since replaced must be an error.
    async fn seek(&mut self, position: Option<&Self::Position>) -> Result<(), Cause>;

    /// Reads up to `max_records` records. Return [`Read::Idle`] instead of waiting long, so that the job can
    /// checkpoint.
    ///
    /// # Errors
    /// Any error stops the job.
    async fn read(&mut self, max_records: usize) -> Result<Read<Self::Record>, Cause>;

    /// The position after the last record read. It may also advance while the source is idle.
    fn position(&self) -> Self::Position;

    /// Whether the job may checkpoint at the current position. A source of transactions returns `false` inside one, and
    /// ends a batch at a boundary whenever the batch contains one. A job that is stopped between boundaries discards
    /// everything since its last checkpoint. Default: `true`.
    fn at_boundary(&self) -> bool {
        true
    }

    /// Whether [`at_boundary`](Self::at_boundary) can be `false`. A job never splits or rereads a checkpoint of such a
    /// source, and rejects [`on_rejected`](super::Job::on_rejected). With the default, `false`, these rules apply only
    /// once a batch has ended between boundaries.
    fn has_boundaries(&self) -> bool {
        false
    }

    /// Copies a record that was just read. A job needs an input a second time for its dead-letter handler. By default
    /// (`None`) it seeks back and reads the input again.
    ///
    /// Implement this, together with [`advance`](Self::advance), if a second read can return records in another order,
    /// as with interleaved partitions. The job then keeps copies until the checkpoint and never seeks during a run.
    fn copy_record(&self, record: &Self::Record) -> Option<Self::Record> {
        let _ = record;
        None
    }

    /// Returns the position after `record`, given the position before it. It is called only with
    /// [copied](Self::copy_record) records. With the default (`None`), a job cannot checkpoint inside a batch of them.
    fn advance(&self, position: &Self::Position, record: &Self::Record) -> Option<Self::Position> {
        let _ = (position, record);
        None
    }

    /// Whether `seek` can return to the last commit at any time. A job whose transform can be repeated then keeps no
    /// outputs in memory, and reads a checkpoint again if the sink rejects a record. Default: `false`.
    fn can_rewind(&self) -> bool {
        false
    }

    /// Whether the job must commit the position before its first read, because `seek` chose it: the end of a topic, for
    /// example. Checked at every start. Default: `false`.
    fn commits_start(&self) -> bool {
        false
    }

    /// The progress and lag, for metrics and memory limits. It is called around every read, so it must do no I/O.
    fn progress(&self) -> SourceProgress {
        SourceProgress::default()
    }

    /// The size of a record that holds many rows. With the default, `None`, a job counts one row and estimates the memory
    /// from [`progress`](Self::progress).
    fn record_size(&self, record: &Self::Record) -> Option<RecordSize> {
        let _ = record;
        None
    }

    /// A position as a short text for operators, such as `orders.csv line 120`. Default: its `Debug` format.
    fn describe(&self, position: &Self::Position) -> String {
        format!("{position:?}")
    }

    /// Reports that all output before this position is visible, so the source may discard those records. Also called
    /// with the resumed position after the first `seek`. The default does nothing.
    ///
    /// # Errors
    /// Any error stops the job.
    async fn acknowledge(&mut self, position: &Self::Position) -> Result<(), Cause> {
        let _ = position;
        Ok(())
    }
}

/// Records in memory, read in order; the position is how many were read. For examples and tests.
#[derive(Debug, Clone)]
pub struct MemorySource<R> {
    records: Vec<R>,
    next: u64,
}

impl<R> MemorySource<R> {
    /// A source of these records.
    pub fn new(records: impl IntoIterator<Item = R>) -> Self {
        Self { records: records.into_iter().collect(), next: 0 }
    }
}

#[async_trait]
impl<R: Clone + Send + Sync + 'static> Source for MemorySource<R> {
    type Record = R;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        let position = position.copied().unwrap_or(0);
        if position > self.records.len() as u64 {
            return Err(Cause::new(format!("position {position} is past the last of {} records", self.records.len())));
        }
        self.next = position;
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<R>, Cause> {
        let start = usize::try_from(self.next).map_err(Cause::new)?;
        let records: Vec<_> = self.records.iter().skip(start).take(max_records).cloned().collect();
        self.next += records.len() as u64;
        Ok(if records.is_empty() { Read::End } else { Read::Records(records) })
    }

    fn position(&self) -> u64 {
        self.next
    }

    fn can_rewind(&self) -> bool {
        true
    }

    fn progress(&self) -> SourceProgress {
        SourceProgress::default().lag_records((self.records.len() as u64).saturating_sub(self.next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn records_in_memory_are_read_from_a_position_in_bounded_batches() {
        let mut source = MemorySource::new(["a", "b", "c"]);
        source.seek(Some(&1)).await.unwrap();
        assert_eq!(source.read(1).await.unwrap(), Read::Records(vec!["b"]));
        assert_eq!(source.position(), 2);
        assert_eq!(source.read(9).await.unwrap(), Read::Records(vec!["c"]));
        assert_eq!(source.read(9).await.unwrap(), Read::End);
        source.seek(None).await.unwrap();
        assert_eq!(source.read(9).await.unwrap(), Read::Records(vec!["a", "b", "c"]));
        assert!(source.seek(Some(&4)).await.is_err());
    }
}
