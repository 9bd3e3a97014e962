//! The committer, which settles direct transactions and applies spooled ones. `State` is the content of a client's
//! marker. Its `id` identifies the destination, and its `revision` is random at each write. It lists recent commits,
//! each with a `tag` that separates two sinks on one marker. A `Proof` is `Expired` if the commit may have been pruned.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};

use super::{
    Direct, DirectHandle, DirectSink,
    adapter::Mode,
    claims::MarkerClaims,
    state::{Commit, DIRECT_TAG, Proof, State},
};
use crate::{
    connector::{Claims, Committed, SinkCommitter, TxnContext, author::Newest, hooks::target_id},
    error::SinkError,
};

/// The committer of a [`Direct`] sink.
pub struct DirectCommitter<S: DirectSink>(pub(super) Arc<Direct<S>>);

impl<S: DirectSink> Clone for DirectCommitter<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: DirectSink> DirectCommitter<S> {
    async fn state(&self, client: &ClientName) -> Result<Option<State>, SinkError> {
        Ok(self.0.markers.read(client).await?.map(|stored| stored.state))
    }

    fn lost_commit(&self, txn: &TxnContext) -> SinkError {
        let id = txn.txn_id;
        let client = &txn.client;
        let place = self.0.place();
        SinkError::lost(format!(
            "commit {id} of {client} is missing from the marker in {place}: the destination was restored, recreated or \
             has failed over"
        ))
    }

    /// Stops deferring the commit record of a spooled transaction; see `MarkerClaims::try_defer`.
    fn stop_deferring(&self, txn: &TxnContext) {
        self.0.markers.local(&txn.client, |local| local.spooled.take_if(|spooled| *spooled == txn.txn_id));
    }
}

#[async_trait]
impl<S: DirectSink> SinkCommitter for DirectCommitter<S> {
    type Handle = DirectHandle;

    async fn commit(&self, txn: &TxnContext, handle: &DirectHandle) -> Result<Committed, SinkError> {
        let Mode::Spooled(spooled) = handle.mode else {
            // The runtime passes `record` only if `decide` has succeeded in this process, so no read is needed.
            if txn.record.is_some() {
                return Ok(Committed::Already);
            }
            let proof = self.state(&txn.client).await?.map(|state| state.proof(Commit::direct(txn.txn_id)));
            return if proof == Some(Proof::Present) { Ok(Committed::Already) } else { Err(self.lost_commit(txn)) };
        };
        let committed = self.0.apply(txn, handle, spooled).await?;
        self.stop_deferring(txn);
        if let Some(ahead) = &self.0.write_ahead {
            ahead.spool.remove(spooled.name(txn), spooled.frames).await?;
        }
        Ok(committed)
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&DirectHandle>) -> Result<(), SinkError> {
        self.stop_deferring(txn);
        // A direct transaction ends with its writer.
        let is_direct = handle.is_some_and(|handle| matches!(handle.mode, Mode::Direct { .. }));
        match self.0.write_ahead.as_ref().filter(|_| !is_direct) {
            Some(ahead) => ahead.spool.remove_all(&txn.client, |id, _| id == txn.txn_id).await,
            None => Ok(()),
        }
    }

    async fn settle(&self, txn: &TxnContext, handle: &DirectHandle) -> Result<Option<Outcome>, SinkError> {
        let Mode::Direct { revision } = handle.mode else { return Ok(None) };
        let id = txn.txn_id;
        let client = &txn.client;
        let place = self.0.place();
        let mut state = self.state(client).await?;
        if state.as_ref().is_some_and(|state| state.revision == revision) {
            // The transaction can still commit. Either that wins, or this write, which only draws a new revision.
            self.0.sink().evict(client.as_str()).await?;
            self.0.markers.update_if(client, |state| state.revision == revision, |_| {}).await?;
            state = self.state(client).await?;
        }
        let Some(state) = state.filter(|state| handle.marker == Some(state.id)) else {
            return Err(SinkError::lost(format!(
                "cannot find the outcome of {id}: {place} does not have the marker of {client} that it was written \
                 against. Run the job once more with the original destination"
            )));
        };
        match state.proof(Commit::direct(id)) {
            Proof::Present => Ok(Some(Outcome::Committed)),
            _ if state.revision == revision => Err(SinkError::indeterminate(format!(
                "the marker of {client} in {place} is unchanged after a commit; read markers from the primary"
            ))),
            Proof::Absent => Ok(Some(Outcome::Aborted)),
            Proof::Expired => Err(SinkError::unusable(format!(
                "cannot find the outcome of {id}: it is older than the commits in the marker of {client} in {place}"
            ))),
        }
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        match &self.0.write_ahead {
            Some(ahead) => ahead.spool.txns(client).await,
            None => Ok(Vec::new()),
        }
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let mut newest = Newest::default();
        newest.extend(self.state(client).await?.iter().flat_map(State::txns));
        Ok(Some(newest.into_ids()))
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&DirectHandle>) -> Result<(), SinkError> {
        // Without a handle, the transaction may not have written to this sink.
        let Some(handle) = handle else { return Ok(()) };
        let tag = if let Mode::Spooled(spooled) = handle.mode { spooled.tag } else { DIRECT_TAG };
        let state = self.state(&txn.client).await?;
        let proof = state.as_ref().map_or(Proof::Absent, |state| state.proof(Commit { txn: txn.txn_id, tag }));
        if self.0.is_elsewhere(handle, state.as_ref()) {
            // The commit went to another destination, so this marker says nothing about it.
            return Ok(());
        }
        if proof == Proof::Absent {
            return Err(self.lost_commit(txn));
        }
        let Some(committed_target) = handle.target.as_deref() else { return Ok(()) };
        let present_target = target_id(self.0.sink(), txn.client.as_str()).await?;
        if self.0.is_recreated(Some(committed_target), present_target.as_deref()).await? {
            let place = self.0.place();
            let id = txn.txn_id;
            let client = &txn.client;
            return Err(SinkError::lost(format!(
                "{place} was recreated after commit {id} of {client}, so it lacks the records up to that commit"
            )));
        }
        Ok(())
    }

    async fn fence(&self, client: &ClientName, _: Epoch) -> Result<(), SinkError> {
        self.0.sink().evict(client.as_str()).await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        vec![Claims::new(self.0.place(), MarkerClaims::new(self.0.markers.clone(), client.clone()))]
    }
}
