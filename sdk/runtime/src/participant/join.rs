//! Joins a transaction: records it on the participant's own disk, registers at the coordinator, and begins in the sink.

use std::sync::Arc;

use ratified_protocol::{ClientName, Epoch, TxnId};

use super::{
    Branch, Participant, ParticipantError, ParticipantPoint, Shared, error::to_participant_error, joined_txn::JoinedTxn,
};
use crate::{
    connector::{SinkCommitter, TwoPhaseSink, TxnContext},
    warnings::reported,
};

/// Most clients whose epochs are remembered.
const MAX_EPOCHS: usize = 10_000;

impl<S: TwoPhaseSink> Participant<S> {
    /// Joins an open transaction, which then cannot finish until this participant applies its outcome.
    ///
    /// A cancelled or failed call may still have registered the participant. The transaction cannot be joined again in
    /// that case, and its outcome is applied in the background.
    ///
    /// # Errors
    /// See [`ParticipantError`]. Notify the owner so that it aborts. A rejected join does not stop the participant.
    pub async fn join(&self, client: &ClientName, txn_id: TxnId, epoch: Epoch) -> Result<Branch<S>, ParticipantError> {
        let shared = &self.shared;
        shared.ensure_running()?;
        let txn = TxnContext::new(client.clone(), txn_id, epoch);
        let live = Arc::new(JoinedTxn::joining(txn));
        shared.insert_joined(&live)?;
        let mut unfinished = Unfinished(Some(live.clone()));
        match reported(shared.join(&live)).await {
            Ok(()) => unfinished.0 = None,
            Err(NotJoined::Surely(error)) => {
                unfinished.0 = None;
                shared.remove_joined(txn_id);
                return Err(error);
            }
            Err(NotJoined::Perhaps(error)) => return Err(error),
        }
        (shared.observer)(ParticipantPoint::Joined);
        Ok(Branch::new(live, shared.clone()))
    }
}

/// A call that joins, and may be dropped before it is done.
struct Unfinished<S: TwoPhaseSink>(Option<Arc<JoinedTxn<S>>>);

impl<S: TwoPhaseSink> Drop for Unfinished<S> {
    fn drop(&mut self) {
        if let Some(live) = &self.0 {
            live.abandon();
        }
    }
}

/// Why a call that joins has failed.
enum NotJoined {
    /// Nothing waits for this participant.
    Surely(ParticipantError),
    /// The coordinator may wait for it.
    Perhaps(ParticipantError),
}

impl<S: TwoPhaseSink> Shared<S> {
    /// Own disk first, then the coordinator, then the resource.
    async fn join(&self, live: &JoinedTxn<S>) -> Result<(), NotJoined> {
        self.note(live).await.map_err(NotJoined::Surely)?;
        (self.observer)(ParticipantPoint::Noted);
        let txn = &live.txn;
        if let Err(error) = self.coordinator.register(&txn.client, txn.txn_id, &self.name, txn.epoch).await {
            let is_definite = error.code().is_some();
            let error = to_participant_error(&self.name, txn, error);
            if !is_definite {
                return Err(NotJoined::Perhaps(error));
            }
            let removed = self.pending_log.remove(txn.txn_id).await;
            return Err(NotJoined::Surely(removed.map_or_else(Into::into, |()| error)));
        }
        self.fence(txn).await.map_err(NotJoined::Perhaps)?;
        live.begin_in_sink(&self.sink).await.map_err(NotJoined::Perhaps)
    }

    /// On its own disk it is known before anybody else hears of it.
    async fn note(&self, live: &JoinedTxn<S>) -> Result<(), ParticipantError> {
        self.record_store_identity().await?;
        self.pending_log.begin(live.txn.txn_id).await?;
        Ok(self.pending_log.attach(live.txn.txn_id, live.encode_entry(None)?).await?)
    }

    /// Ends what older owners of the client still hold open in the resource.
    async fn fence(&self, txn: &TxnContext) -> Result<(), ParticipantError> {
        let mut epochs = self.fenced_epochs.lock().await;
        if epochs.get(&txn.client).is_some_and(|known| *known >= txn.epoch) {
            return Ok(());
        }
        let fenced = self.committer.fence(&txn.client, txn.epoch).await;
        fenced.map_err(|error| ParticipantError::Sink { call: "sink.fence", error })?;
        // Bounded by what the coordinator lets clients be; forgetting one costs a fence more.
        if epochs.len() >= MAX_EPOCHS {
            epochs.pop_first();
        }
        epochs.insert(txn.client.clone(), txn.epoch);
        Ok(())
    }
}
