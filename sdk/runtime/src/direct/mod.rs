//! Exactly-once sinks for destinations that have atomic transactions but no prepare step, such as SQLite, MariaDB or
//! Redis.
//!
//! Implement [`DirectSink`] and wrap it in [`Direct`], which is a [`TwoPhaseSink`](crate::TwoPhaseSink). In a job, the
//! destination's own commit then decides each checkpoint. Engines, half messages and a job's second sinks need a
//! [write-ahead spool](Direct::write_ahead).
//!
//! The sink stores one [`Marker`] per client. The SDK keeps everything else in that marker: the recent commits, the
//! current owner and the last position. `docs/guides/custom-sinks.md` has a complete example.

mod adapter;
mod claims;
mod committer;
mod markers;
mod state;
mod write_ahead;
mod writer;

use async_trait::async_trait;

pub use self::{
    adapter::{Direct, DirectHandle},
    committer::DirectCommitter,
    writer::DirectWriter,
};
pub use crate::author::Spool;
use crate::{connector::Capabilities, error::SinkError};

/// A compare-and-set of one stored text. It is part of the transaction that [`DirectSink::commit`] commits.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Marker<'a> {
    /// The client's name: up to 200 ASCII characters, case-sensitive.
    pub key: &'a str,
    /// The value that must be stored under the key. `None` means that the key must not exist.
    pub previous: Option<&'a str>,
    /// The new value: ASCII text, usually a few KiB and at most 1 MiB.
    pub value: &'a str,
}

impl Marker<'_> {
    /// The error of a commit that found another value than [`previous`](Self::previous), and so changed nothing.
    pub fn conflict(&self) -> SinkError {
        SinkError::determinate(format!("another process changed the marker of {}", self.key))
    }
}

/// A destination with atomic transactions. Wrap it in [`Direct`] to use it as a sink.
///
/// Any call may be cancelled, and several transactions may be open at once. A destination that allows one writer may
/// make the others wait, but every call needs a timeout, reported as [`SinkError::Retry`].
#[async_trait]
pub trait DirectSink: Send + Sync + 'static {
    /// The record type.
    type Record: Send + Sync + 'static;
    /// An open transaction, such as a connection or a buffer of commands. **Dropping it must roll it back.**
    type Transaction: Send + 'static;

    /// The destination as operators name it, such as "table orders in db.internal/shop". It must be the same at each
    /// start, differ between the sinks of one job, and contain no credentials.
    fn destination(&self) -> String;

    /// Opens a transaction. `key` is that of its marker; only a sink that implements [`evict`](Self::evict) needs it.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn begin(&self, key: &str) -> Result<Self::Transaction, SinkError>;

    /// Adds a batch, which is never empty. Readers must not see it before the commit.
    ///
    /// # Errors
    /// Any error drops the transaction. [`SinkError::invalid_record`] makes the record's input a dead letter.
    async fn write(&self, transaction: &mut Self::Transaction, records: &[Self::Record]) -> Result<(), SinkError>;

    /// Commits the records and the marker together, atomically and durably. If the stored marker is not
    /// [`Marker::previous`], commits nothing and returns [`Marker::conflict`]. The transaction may have no records.
    ///
    /// # Errors
    /// After any error, the SDK reads the marker to find the outcome. Do not retry the commit.
    async fn commit(&self, transaction: Self::Transaction, marker: Marker<'_>) -> Result<(), SinkError>;

    /// Reads the last committed value of a marker, or `None` if it has none. This must not wait for an open transaction,
    /// and must not use a cache, an old snapshot or a replica.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried. Never return `None` for a failed read.
    async fn marker(&self, key: &str) -> Result<Option<String>, SinkError>;

    /// Sends buffered records and runs deferred checks, before the commit. A record that is rejected here can still become
    /// a dead letter; one that `commit` rejects stops the job. The default does nothing.
    ///
    /// # Errors
    /// As for `write`.
    async fn flush(&self, transaction: &mut Self::Transaction) -> Result<(), SinkError> {
        let _ = transaction;
        Ok(())
    }

    /// Ends the open transactions that were begun with this key, so that a frozen process cannot block its successor
    /// with its locks. Exactly once does not depend on this. The default does nothing, and the successor waits.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn evict(&self, key: &str) -> Result<(), SinkError> {
        let _ = key;
        Ok(())
    }

    /// Whether the transaction is close to a limit of its size or age. A job then commits after the current batch.
    /// Default: `false`.
    fn is_full(&self, transaction: &Self::Transaction) -> bool {
        let _ = transaction;
        false
    }

    /// An id that changes when the table is dropped and created again, such as its creation time. A job stops if it
    /// changes between two commits. The default, `None`, is correct only if the markers are removed with the table.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn target_id(&self) -> Result<Option<String>, SinkError> {
        Ok(None)
    }

    /// Like [`target_id`](Self::target_id), for a sink that keeps that id with the marker of this key. It is called after
    /// [`marker`](Self::marker). The default calls `target_id`.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn target_id_for(&self, key: &str) -> Result<Option<String>, SinkError> {
        let _ = key;
        self.target_id().await
    }

    /// Removes a marker that the `reset` command has emptied, with whatever retains it. The default does nothing.
    ///
    /// # Errors
    /// The command fails, and can be repeated.
    async fn remove_marker(&self, key: &str) -> Result<(), SinkError> {
        let _ = key;
        Ok(())
    }

    /// The sink's ordering and preferred checkpoint size. [`Direct`] adds the [`destination`](Self::destination), and
    /// [prompt](crate::CheckpointHint::is_prompt) commits unless the hint has an interval.
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
    }
}
