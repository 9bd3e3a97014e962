//! The typed API of a self-checkpointing sink.

use std::marker::PhantomData;

use ratified_protocol::TxnId;

use crate::{
    connector::TwoPhaseSink,
    runtime::{error::RuntimeError, job_sink::DynJobSink, open::OpenReport},
};

/// A self-checkpointing sink for one source split. Each split is a client, so rescaling moves whole splits.
///
/// Calls are not cancellation-safe: dropping a call's future stops the runtime.
pub struct JobSink<S: TwoPhaseSink> {
    inner: DynJobSink,
    sink: PhantomData<fn() -> S>,
}

impl<S: TwoPhaseSink> JobSink<S> {
    pub(in crate::runtime) fn new(inner: DynJobSink) -> Self {
        Self { inner, sink: PhantomData }
    }

    /// The recovery that `open` performed.
    pub fn report(&self) -> &OpenReport {
        self.inner.report()
    }

    /// The position of the last commit: where the source must be read from. `None` at a first start.
    pub fn position(&self) -> Option<&[u8]> {
        self.inner.position()
    }

    /// Buffers a record, so its error may surface in a later call. Waits while `max_pending` commits are outstanding.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`].
    pub async fn write(&mut self, record: S::Record) -> Result<(), RuntimeError> {
        let intervals = &mut self.inner.intervals;
        intervals.enter()?;
        match intervals.gather(record) {
            Some(records) => intervals.write(records).await,
            None => Ok(()),
        }
    }

    /// Commits the records since the last commit together with the source position. On return the decision is final,
    /// and the data is published in the background. Without records, only the position is stored. Returns `None` if
    /// that is unchanged too.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`].
    pub async fn commit(&mut self, position: &[u8]) -> Result<Option<TxnId>, RuntimeError> {
        self.inner.commit(position).await
    }

    /// The newest visible and acknowledged transaction. Its position can be acknowledged to the source.
    pub fn finished(&self) -> Option<TxnId> {
        self.inner.finished()
    }

    /// The number of this runtime's commits that were already published.
    pub fn already_committed(&self) -> u64 {
        self.inner.already_committed()
    }

    /// Waits until every commit is visible and acknowledged.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped.
    pub async fn flush_commits(&self) -> Result<(), RuntimeError> {
        self.inner.flush_commits().await
    }

    /// Aborts the OPEN transaction and waits up to `close_deadline` for outstanding commits.
    ///
    /// # Errors
    /// [`RuntimeError::Unflushed`] if records after the last commit were discarded.
    pub async fn close(self) -> Result<(), RuntimeError> {
        self.inner.close().await
    }
}
