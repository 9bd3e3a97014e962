//! Joins a transaction that its owner has begun, in three steps:
//!
//! 1. Record the transaction in the participant's local *pending store*, so that recovery finds it after a crash.
//! 2. Register at the coordinator, which from then on waits for this participant's acknowledgement.
//! 3. Fence the owner's earlier processes, which have lower epochs, in the sink. Then begin the transaction there.

use std::sync::Arc;

use ratified_protocol::{ClientName, Epoch, TxnId};

use super::{
    Branch, Participant, ParticipantError, ParticipantPoint, Shared, error::to_participant_error, joined_txn::JoinedTxn,
};
use crate::{
    connector::{SinkCommitter, TwoPhaseSink, TxnContext},
    warnings::reported,
};

const MAX_FENCED_EPOCHS: usize = 10_000;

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
        let joined = Arc::new(JoinedTxn::joining(txn));
        shared.insert_joined(&joined)?;
        let mut abandon_on_drop = AbandonOnDrop(Some(joined.clone()));
        match reported(shared.join(&joined)).await {
            Ok(()) => abandon_on_drop.disarm(),
            Err(JoinFailure::NotRegistered(error)) => {
                abandon_on_drop.disarm();
                shared.remove_joined(txn_id);
                return Err(error);
            }
            // The guard marks the transaction as abandoned: it has no `Branch`, but stays tracked. The coordinator may
            // be waiting for this participant, so the background task must still acknowledge the outcome.
            Err(JoinFailure::MaybeRegistered(error)) => return Err(error),
        }
        (shared.observer)(ParticipantPoint::Joined);
        Ok(Branch { joined, shared: shared.clone() })
    }
}

/// Marks a transaction as abandoned if its `join` is cancelled, or fails when it may already have registered.
struct AbandonOnDrop<S: TwoPhaseSink>(Option<Arc<JoinedTxn<S>>>);

impl<S: TwoPhaseSink> AbandonOnDrop<S> {
    fn disarm(&mut self) {
        self.0 = None;
    }
}

impl<S: TwoPhaseSink> Drop for AbandonOnDrop<S> {
    fn drop(&mut self) {
        if let Some(joined) = &self.0 {
            joined.abandon();
        }
    }
}

/// The error of a failed join, classified by whether the coordinator may have registered the participant.
enum JoinFailure {
    NotRegistered(ParticipantError),
    MaybeRegistered(ParticipantError),
}

impl<S: TwoPhaseSink> Shared<S> {
    async fn join(&self, joined: &JoinedTxn<S>) -> Result<(), JoinFailure> {
        self.record_pending(joined).await.map_err(JoinFailure::NotRegistered)?;
        (self.observer)(ParticipantPoint::Noted);
        let txn = &joined.txn;
        if let Err(error) = self.coordinator.register(&txn.client, txn.txn_id, &self.name, txn.epoch).await {
            // Only an error code from the coordinator proves that the registration did not happen.
            let is_rejected = error.code().is_some();
            let error = to_participant_error(&self.name, txn, error);
            if !is_rejected {
                return Err(JoinFailure::MaybeRegistered(error));
            }
            return match self.pending_log.remove(txn.txn_id).await {
                Ok(()) => Err(JoinFailure::NotRegistered(error)),
                Err(store_error) => Err(JoinFailure::NotRegistered(store_error.into())),
            };
        }
        self.fence(txn).await.map_err(JoinFailure::MaybeRegistered)?;
        joined.begin_in_sink(&self.sink).await.map_err(JoinFailure::MaybeRegistered)
    }

    async fn record_pending(&self, joined: &JoinedTxn<S>) -> Result<(), ParticipantError> {
        self.record_store_identity().await?;
        // `begin` stores the id. `attach` adds the client and the epoch, but no handle yet.
        self.pending_log.begin(joined.txn.txn_id).await?;
        Ok(self.pending_log.attach(joined.txn.txn_id, joined.encode_entry(None)?).await?)
    }

    /// Ends the transactions that older epochs of the client still hold open in the sink. Runs once per epoch.
    async fn fence(&self, txn: &TxnContext) -> Result<(), ParticipantError> {
        let mut epochs = self.fenced_epochs.lock().await;
        if epochs.get(&txn.client).is_some_and(|fenced_epoch| *fenced_epoch >= txn.epoch) {
            return Ok(());
        }
        let fenced = self.committer.fence(&txn.client, txn.epoch).await;
        fenced.map_err(|error| ParticipantError::Sink { call: "sink.fence", error })?;
        // The coordinator limits the number of clients, so this rarely evicts. An eviction only costs another fence.
        if epochs.len() >= MAX_FENCED_EPOCHS {
            epochs.pop_first();
        }
        epochs.insert(txn.client.clone(), txn.epoch);
        Ok(())
    }
}
