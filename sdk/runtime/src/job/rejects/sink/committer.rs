//! Commits or aborts a staged transaction in the output sink and then in the dead-letter sink.
//!
//! The runtime calls this once the outcome is decided, and again in recovery if a crash came between the two sinks. It
//! also *inspects* the sinks, to detect output that was lost or restored from a backup. A handle has `letters` only if
//! its transaction staged dead letters. In a *direct commit*, the output sink's own transaction decides the outcome.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};

use super::handle::JobHandle;
use crate::{
    connector::{
        Claims, Committed, SinkCommitter, TxnContext,
        author::Newest,
        composite::CompositeCommitter,
        erased::{DynCommitter, Handle},
    },
    error::SinkError,
};

pub(super) struct Committer {
    pub(super) output: Arc<dyn DynCommitter>,
    pub(super) letters: Option<CompositeCommitter>,
}

#[async_trait]
impl DynCommitter for Committer {
    /// For inspections. Dead letters may survive a restore or a removal of the output, so they must not count there.
    fn without_letters(&self) -> Option<Arc<dyn DynCommitter>> {
        self.letters.is_some().then(|| Arc::new(Self { output: self.output.clone(), letters: None }) as _)
    }

    fn decode_handle(&self, json: &[u8]) -> serde_json::Result<Handle> {
        JobHandle::decode(json, |output| self.output.decode_handle(output)).map(Handle::new)
    }

    async fn commit(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed, SinkError> {
        let handle: &JobHandle = handle.typed();
        let output = self.output.commit(txn, &handle.output).await?;
        let Some(letter_handle) = &handle.letters else { return Ok(output) };
        let missing = || SinkError::unusable("a pending transaction has dead letters; add the dead-letter sink again");
        let letters = self.letters.as_ref().ok_or_else(missing)?.commit(txn, letter_handle).await?;
        // The commit counts as a replay (`Already`) only if neither sink had anything left to publish.
        Ok(if letters == Committed::Now { letters } else { output })
    }

    /// An inspection repeats a commit to learn whether the output has it, and ignores the handle's dead letters.
    async fn commit_output(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed, SinkError> {
        self.output.commit(txn, &handle.typed::<JobHandle>().output).await
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&Handle>) -> Result<(), SinkError> {
        let handle = handle.map(Handle::typed::<JobHandle>);
        let output = self.output.abort(txn, handle.map(|handle| &handle.output)).await;
        let Some(letters) = &self.letters else { return output };
        // This runs even if the first abort has failed, or if the handle was stored before the first dead letter.
        let letters = letters.abort(txn, handle.and_then(|handle| handle.letters.as_ref())).await;
        output.and(letters)
    }

    /// Finds the outcome of an interrupted direct commit. Only the output decides it.
    async fn settle(&self, txn: &TxnContext, handle: &Handle) -> Result<Option<Outcome>, SinkError> {
        let handle: &JobHandle = handle.typed();
        self.output.settle(txn, &handle.output).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let mut staged = self.output.list_staged(client).await?;
        if let Some(letters) = &self.letters {
            staged.extend(letters.list_staged(client).await?);
            staged.sort_unstable();
            staged.dedup();
        }
        Ok(staged)
    }

    /// The newest transactions that are published in at least one of the sinks. `None` means unknown.
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let output = self.output.list_visible(client).await?;
        let Some(letters) = &self.letters else { return Ok(output) };
        let letters = letters.list_visible(client).await?;
        let can_both_list = output.is_some() && letters.is_some();
        let mut newest = Newest::default();
        newest.extend(output.unwrap_or_default().into_iter().chain(letters.unwrap_or_default()));
        let visible = newest.into_ids();
        // If only one sink can list, a missing id proves nothing, and an empty list must not claim that none exists.
        Ok((can_both_list || !visible.is_empty()).then_some(visible))
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&Handle>) -> Result<(), SinkError> {
        let handle = handle.map(Handle::typed::<JobHandle>);
        self.output.verify_committed(txn, handle.map(|handle| &handle.output)).await?;
        let Some(letters) = &self.letters else { return Ok(()) };
        letters.verify_committed(txn, handle.and_then(|handle| handle.letters.as_ref())).await
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.output.fence(client, epoch).await?;
        let Some(letters) = &self.letters else { return Ok(()) };
        letters.fence(client, epoch).await
    }

    /// The places in which the job records that it owns the destination. It stops if that record vanishes from a
    /// *guarded* place. Users delete dead letters freely, so their places only learn of takeovers and restores.
    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let letters = self.letters.iter().flat_map(|letters| letters.claims(client));
        let letters = letters.map(|claims| Claims { is_guarded: false, ..claims });
        self.output.claims(client).into_iter().chain(letters).collect()
    }
}
