//! `Branch`, a participant's share of one transaction, as in XA. `write` stages records, and `flush` is the prepare
//! step of the two-phase commit. It saves the sink's handle, so that a new process can commit the records after a
//! crash.

use std::{fmt, sync::Arc};

use ratified_protocol::TxnId;

use super::{
    ParticipantError, ParticipantPoint, Shared,
    joined_txn::{JoinedTxn, Phase, StagingState},
};
use crate::connector::{SinkWriter, TwoPhaseSink};

/// A participant's part of one transaction. Dropping it does not abort the transaction. The owner must not commit until
/// the branch is flushed.
pub struct Branch<S: TwoPhaseSink> {
    pub(super) joined: Arc<JoinedTxn<S>>,
    pub(super) shared: Arc<Shared<S>>,
}

impl<S: TwoPhaseSink> fmt::Debug for Branch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Branch").field("txn", &self.joined.txn).finish_non_exhaustive()
    }
}

impl<S: TwoPhaseSink> Branch<S> {
    /// Returns the transaction id.
    pub fn txn_id(&self) -> TxnId {
        self.joined.txn.txn_id
    }

    /// Stages records.
    ///
    /// # Errors
    /// See [`ParticipantError`]. An error fails the branch permanently: notify the owner so that it aborts.
    pub async fn write(&self, records: Vec<S::Record>) -> Result<(), ParticipantError> {
        let mut state = self.start_call().await?;
        // Without a writer and a handle, the branch can no longer stage, which is reported as an abort.
        let StagingState { writer: Some(writer), handle: Some(handle), .. } = &mut *state else {
            return Err(self.aborted_error());
        };
        let written = writer.write(&self.joined.txn, handle, records).await;
        let written = written.map_err(|error| ParticipantError::Sink { call: "sink.write", error });
        state.finish_call(written, Phase::Open)
    }

    /// Makes the staged records durable. Afterwards, notify the owner that this participant is ready to commit.
    ///
    /// # Errors
    /// See [`ParticipantError`]. An error fails the branch permanently.
    pub async fn flush(&self) -> Result<(), ParticipantError> {
        let mut state = self.start_call().await?;
        let StagingState { writer: Some(writer), handle: Some(handle), .. } = &mut *state else {
            return Err(self.aborted_error());
        };
        let flushed = writer.pre_commit(&self.joined.txn, handle).await;
        let flushed = flushed.map_err(|error| ParticipantError::Sink { call: "sink.pre_commit", error });
        let saved = match flushed {
            Ok(()) => self.save_handle(handle.clone()).await,
            Err(error) => Err(error),
        };
        state.finish_call(saved, Phase::Flushed)?;
        drop(state);
        (self.shared.observer)(ParticipantPoint::Flushed);
        Ok(())
    }

    /// `attach` does not sync to disk. `begin` does, so it is called a second time for this id, only for that sync.
    async fn save_handle(&self, handle: S::Handle) -> Result<(), ParticipantError> {
        let txn_id = self.joined.txn.txn_id;
        self.shared.pending_log.attach(txn_id, self.joined.encode_entry(Some(handle))?).await?;
        Ok(self.shared.pending_log.begin(txn_id).await?)
    }

    async fn start_call(&self) -> Result<tokio::sync::MutexGuard<'_, StagingState<S>>, ParticipantError> {
        self.shared.ensure_running()?;
        let mut state = self.joined.state.lock().await;
        match &state.phase {
            Phase::Open => {}
            Phase::Flushed => return Err(self.misuse_error("the branch is flushed; join a new transaction")),
            Phase::Failed(error) => return Err(error.clone()),
            Phase::Joining | Phase::Decided => return Err(self.aborted_error()),
        }
        // Mark the branch as failed in advance. `finish_call` overwrites the mark, so it remains only if the caller
        // drops the future in the middle of the call, when the writer's state is unknown.
        state.phase = Phase::Failed(self.misuse_error("an earlier call was cancelled; abort the transaction"));
        Ok(state)
    }

    fn misuse_error(&self, why: &str) -> ParticipantError {
        let error = crate::error::SinkError::rejected(format!("{}: {why}", self.joined.txn.txn_id));
        ParticipantError::Sink { call: "branch", error }
    }

    /// Returns the error for a transaction that was decided while this branch was still staging.
    fn aborted_error(&self) -> ParticipantError {
        ParticipantError::Aborted { client: self.joined.txn.client.clone(), txn_id: self.joined.txn.txn_id }
    }
}

impl<S: TwoPhaseSink> StagingState<S> {
    fn finish_call(&mut self, result: Result<(), ParticipantError>, next: Phase) -> Result<(), ParticipantError> {
        self.phase = match &result {
            Ok(()) => next,
            Err(error) => Phase::Failed(error.clone()),
        };
        result
    }
}
