//! The typed API of a sink that an engine drives.

use std::marker::PhantomData;

use ratified_protocol::CheckpointId;

use crate::{
    connector::TwoPhaseSink,
    runtime::{engine::DynEngineSink, error::RuntimeError, open::OpenReport, policy::Barrier, snapshot::Snapshot},
};

/// A sink driven by an engine's checkpoints.
///
/// Calls are not cancellation-safe: dropping a call's future stops the runtime. Dropping the runtime leaves prepared
/// transactions prepared.
pub struct EngineSink<S: TwoPhaseSink> {
    inner: DynEngineSink,
    sink: PhantomData<fn() -> S>,
}

impl<S: TwoPhaseSink> EngineSink<S> {
    pub(in crate::runtime) fn new(inner: DynEngineSink) -> Self {
        Self { inner, sink: PhantomData }
    }

    /// The recovery that `open` performed.
    pub fn report(&self) -> &OpenReport {
        self.inner.report()
    }

    /// Buffers a record, so its error may surface in a later call. Waits while `max_pending` commits are outstanding.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`].
    pub async fn write(&mut self, record: S::Record) -> Result<(), RuntimeError> {
        self.inner.intervals.enter()?;
        if let Err(error) = self.inner.may_write() {
            return self.inner.stop(error).await;
        }
        match self.inner.intervals.gather(record) {
            Some(records) => self.inner.intervals.write(records).await,
            None => Ok(()),
        }
    }

    /// Prepares the records since the last barrier, without waiting for commits. Store the snapshot in the checkpoint:
    /// it lists every unfinished transaction.
    ///
    /// # Errors
    /// Sticky: see [`RuntimeError`]. Decline the checkpoint.
    pub async fn pre_commit(&mut self, barrier: Barrier) -> Result<Snapshot, RuntimeError> {
        self.inner.pre_commit(barrier).await
    }

    /// Commits, in the background and oldest first, every prepared transaction of this checkpoint and of those before it.
    /// Late, repeated and skipped notifications are fine.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped. What is prepared is committed by the next `open`.
    pub fn checkpoint_completed(&mut self, checkpoint: CheckpointId) -> Result<(), RuntimeError> {
        self.inner.checkpoint_completed(checkpoint)
    }

    /// Reports an aborted checkpoint. Its transactions commit with the next completed one.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped.
    pub fn checkpoint_aborted(&mut self, checkpoint: CheckpointId) -> Result<(), RuntimeError> {
        self.inner.checkpoint_aborted(checkpoint)
    }

    /// Waits until the commits of all completed checkpoints are visible and acknowledged.
    ///
    /// # Errors
    /// The sticky error, if the runtime has stopped.
    pub async fn flush_commits(&self) -> Result<(), RuntimeError> {
        self.inner.flush_commits().await
    }

    /// Aborts the OPEN transaction and waits up to `close_deadline` for outstanding commits. Prepared transactions
    /// remain.
    ///
    /// # Errors
    /// [`RuntimeError::Unflushed`] if records after the last barrier were discarded.
    pub async fn close(self) -> Result<(), RuntimeError> {
        self.inner.close().await
    }
}
