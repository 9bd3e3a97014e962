//! Stages a participant's records for one transaction, and makes them durable before the owner commits.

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
    joined: Arc<JoinedTxn<S>>,
    shared: Arc<Shared<S>>,
}

impl<S: TwoPhaseSink> fmt::Debug for Branch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Branch").field("txn", &self.joined.txn).finish_non_exhaustive()
    }
}

impl<S: TwoPhaseSink> Branch<S> {
    pub(super) fn new(live: Arc<JoinedTxn<S>>, shared: Arc<Shared<S>>) -> Self {
        Self { joined: live, shared }
    }

    /// The transaction id.
    pub fn txn_id(&self) -> TxnId {
        self.joined.txn.txn_id
    }

    /// Stages records.
    ///
    /// # Errors
    /// See [`ParticipantError`]. An error fails the branch permanently: notify the owner so that it aborts.
    pub async fn write(&self, records: Vec<S::Record>) -> Result<(), ParticipantError> {
        let mut state = self.enter().await?;
        let StagingState { writer: Some(writer), handle: Some(handle), .. } = &mut *state else {
            return Err(self.gone());
        };
        let written = writer.write(&self.joined.txn, handle, records).await;
        let written = written.map_err(|error| ParticipantError::Sink { call: "sink.write", error });
        state.keep(written, Phase::Open)
    }

    /// Makes the staged records durable. Afterwards, notify the owner that this participant is ready to commit.
    ///
    /// # Errors
    /// See [`ParticipantError`]. An error fails the branch permanently.
    pub async fn flush(&self) -> Result<(), ParticipantError> {
        let mut state = self.enter().await?;
        let StagingState { writer: Some(writer), handle: Some(handle), .. } = &mut *state else {
            return Err(self.gone());
        };
        let flushed = writer.pre_commit(&self.joined.txn, handle).await;
        let flushed = flushed.map_err(|error| ParticipantError::Sink { call: "sink.pre_commit", error });
        let kept = match flushed {
            Ok(()) => self.remember(handle.clone()).await,
            Err(error) => Err(error),
        };
        state.keep(kept, Phase::Flushed)?;
        drop(state);
        (self.shared.observer)(ParticipantPoint::Flushed);
        Ok(())
    }

    /// A handle is durable with the next `begin`; that of the same id changes nothing else.
    async fn remember(&self, handle: S::Handle) -> Result<(), ParticipantError> {
        let txn_id = self.joined.txn.txn_id;
        self.shared.pending_log.attach(txn_id, self.joined.encode_entry(Some(handle))?).await?;
        Ok(self.shared.pending_log.begin(txn_id).await?)
    }

    /// A call that is given up half-way leaves a failed branch behind.
    async fn enter(&self) -> Result<tokio::sync::MutexGuard<'_, StagingState<S>>, ParticipantError> {
        self.shared.ensure_running()?;
        let mut state = self.joined.state.lock().await;
        match &state.phase {
            Phase::Open => {}
            Phase::Flushed => return Err(self.sink_error("the branch is flushed; join a new transaction")),
            Phase::Failed(error) => return Err(error.clone()),
            Phase::Joining | Phase::Decided => return Err(self.gone()),
        }
        state.phase = Phase::Failed(self.sink_error("an earlier call was cancelled; abort the transaction"));
        Ok(state)
    }

    fn sink_error(&self, why: &str) -> ParticipantError {
        let error = crate::error::SinkError::rejected(format!("{}: {why}", self.joined.txn.txn_id));
        ParticipantError::Sink { call: "branch", error }
    }

    fn gone(&self) -> ParticipantError {
        ParticipantError::Aborted { client: self.joined.txn.client.clone(), txn_id: self.joined.txn.txn_id }
    }
}

impl<S: TwoPhaseSink> StagingState<S> {
    fn keep(&mut self, result: Result<(), ParticipantError>, next: Phase) -> Result<(), ParticipantError> {
        self.phase = match &result {
            Ok(()) => next,
            Err(error) => Phase::Failed(error.clone()),
        };
        result
    }
}
