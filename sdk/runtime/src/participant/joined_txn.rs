//! The in-memory state of a transaction, from the participant's join until it acknowledges the decision. The
//! application stages records through a `Branch`, while a background task may apply the decision.

use std::sync::atomic::{AtomicBool, Ordering};

use ratified_protocol::TxnId;
use tokio::sync::Mutex;

use super::{ParticipantError, pending_entry::PendingEntry};
use crate::connector::{SinkWriter, TwoPhaseSink, TxnContext};

pub(super) struct JoinedTxn<S: TwoPhaseSink> {
    pub(super) txn: TxnContext,
    /// Locked during every call of the writer. Applying a decision takes the lock first, so that an abort never runs
    /// concurrently with a write.
    pub(super) state: Mutex<StagingState<S>>,
    /// Whether `join` was cancelled or failed midway. No `Branch` exists then, and the background task finishes the
    /// transaction according to its state at the coordinator.
    is_abandoned: AtomicBool,
}

pub(super) struct StagingState<S: TwoPhaseSink> {
    /// `None` until the sink has begun the transaction, after the decision, and for a recovered transaction.
    pub(super) writer: Option<S::Writer>,
    /// The sink's description of the staged records, which its `commit` needs.
    pub(super) handle: Option<S::Handle>,
    pub(super) phase: Phase,
}

#[derive(Debug, Clone)]
pub(super) enum Phase {
    /// `join` has not finished, so the participant may not be registered at the coordinator yet.
    Joining,
    /// Records can be staged.
    Open,
    /// The staged records and their handle are durable.
    Flushed,
    Decided,
    /// Staging failed or was cancelled, so the transaction can only be aborted.
    Failed(ParticipantError),
}

impl<S: TwoPhaseSink> JoinedTxn<S> {
    pub(super) fn joining(txn: TxnContext) -> Self {
        Self::new(txn, StagingState { writer: None, handle: None, phase: Phase::Joining })
    }

    fn new(txn: TxnContext, state: StagingState<S>) -> Self {
        Self { txn, state: Mutex::new(state), is_abandoned: AtomicBool::new(false) }
    }

    pub(super) fn abandon(&self) {
        self.is_abandoned.store(true, Ordering::Release);
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.is_abandoned.load(Ordering::Acquire)
    }

    /// Recovers a transaction from the entry that an earlier process left in the pending store.
    pub(super) fn from_entry(txn_id: TxnId, entry: PendingEntry<S::Handle>) -> Self {
        let phase = if entry.handle.is_some() { Phase::Flushed } else { Phase::Open };
        let txn = TxnContext::new(entry.client, txn_id, entry.epoch);
        Self::new(txn, StagingState { writer: None, handle: entry.handle, phase })
    }

    /// Encodes the transaction's entry for the pending store. `handle` is `None` until the transaction is flushed.
    pub(super) fn encode_entry(&self, handle: Option<S::Handle>) -> Result<Vec<u8>, ParticipantError> {
        PendingEntry { client: self.txn.client.clone(), epoch: self.txn.epoch, handle }.encode()
    }

    pub(super) async fn begin_in_sink(&self, sink: &S) -> Result<(), ParticipantError> {
        let sink_error = |error| ParticipantError::Sink { call: "sink.begin", error };
        let mut state = self.state.lock().await;
        let mut writer = sink.writer().await.map_err(sink_error)?;
        state.handle = Some(writer.begin(&self.txn).await.map_err(sink_error)?);
        state.writer = Some(writer);
        state.phase = Phase::Open;
        Ok(())
    }
}
