//! The in-memory state of a transaction, from the participant's join until it acknowledges the decision.

use std::sync::atomic::{AtomicBool, Ordering};

use ratified_protocol::TxnId;
use tokio::sync::Mutex;

use super::{ParticipantError, pending_entry::PendingEntry};
use crate::connector::{SinkWriter, TwoPhaseSink, TxnContext};

/// A transaction between joining and acknowledging.
pub(super) struct JoinedTxn<S: TwoPhaseSink> {
    pub(super) txn: TxnContext,
    /// Held while something is staged or applied: an abort must not meet a write.
    pub(super) state: Mutex<StagingState<S>>,
    /// Whether the call that joins was given up half-way: nobody has the branch, and it ends as the coordinator says.
    is_abandoned: AtomicBool,
}

pub(super) struct StagingState<S: TwoPhaseSink> {
    pub(super) writer: Option<S::Writer>,
    pub(super) handle: Option<S::Handle>,
    pub(super) phase: Phase,
}

#[derive(Debug, Clone)]
pub(super) enum Phase {
    /// The coordinator may not have heard yet.
    Joining,
    /// Data is being staged.
    Open,
    /// What is staged survives a crash.
    Flushed,
    /// The outcome is known.
    Decided,
    /// Staging failed, and can never be completed.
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

    /// What an earlier process left behind.
    pub(super) fn from_entry(txn_id: TxnId, entry: PendingEntry<S::Handle>) -> Self {
        let stage = if entry.handle.is_some() { Phase::Flushed } else { Phase::Open };
        let txn = TxnContext::new(entry.client, txn_id, entry.epoch);
        Self::new(txn, StagingState { writer: None, handle: entry.handle, phase: stage })
    }

    /// The entry for the pending store.
    pub(super) fn encode_entry(&self, handle: Option<S::Handle>) -> Result<Vec<u8>, ParticipantError> {
        PendingEntry { client: self.txn.client.clone(), epoch: self.txn.epoch, handle }.encode()
    }

    pub(super) async fn begin_in_sink(&self, sink: &S) -> Result<(), ParticipantError> {
        let failed = |error| ParticipantError::Sink { call: "sink.begin", error };
        let mut state = self.state.lock().await;
        let mut writer = sink.writer().await.map_err(failed)?;
        state.handle = Some(writer.begin(&self.txn).await.map_err(failed)?);
        state.writer = Some(writer);
        state.phase = Phase::Open;
        Ok(())
    }
}
