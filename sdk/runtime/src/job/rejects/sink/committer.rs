//! Applies a decision to both sinks, the output first. A handle has `letters` only if its transaction staged some.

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
    /// For inspections that ask how far the output has come. Dead letters may survive a restore or a removal of the
    /// output, so they must not count there.
    fn without_letters(&self) -> Option<Arc<dyn DynCommitter>> {
        self.letters.is_some().then(|| Arc::new(Self { output: self.output.clone(), letters: None }) as _)
    }

    fn decode_handle(&self, json: &[u8]) -> serde_json::Result<Handle> {
        JobHandle::decode(json, |output| self.output.decode_handle(output)).map(Handle::new)
    }

    async fn commit(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed, SinkError> {
        let handle: &JobHandle = handle.typed();
        let output = self.output.commit(txn, &handle.output).await?;
        let Some(part) = &handle.letters else { return Ok(output) };
        let missing = || SinkError::unusable("a pending transaction has dead letters; add the dead-letter sink again");
        let letters = self.letters.as_ref().ok_or_else(missing)?.commit(txn, part).await?;
        // The commit counts as a replay (`Already`) only if neither sink had anything left to publish.
        Ok(if letters == Committed::Now { letters } else { output })
    }

    /// An inspection repeats a commit to learn whether the output has it. It uses `without_letters`, whose `commit`
    /// would fail for a handle with dead letters.
    async fn commit_output(&self, txn: &TxnContext, handle: &Handle) -> Result<Committed, SinkError> {
        self.output.commit(txn, &handle.typed::<JobHandle>().output).await
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&Handle>) -> Result<(), SinkError> {
        let handle = handle.map(Handle::typed::<JobHandle>);
        let output = self.output.abort(txn, handle.map(|handle| &handle.output)).await;
        let Some(letters) = &self.letters else { return output };
        // The handle may predate the first dead letter.
        output.and(letters.abort(txn, handle.and_then(|handle| handle.letters.as_ref())).await)
    }

    /// In a direct commit, the output's own transaction is the decision. Dead letters are always staged and follow that
    /// decision, so their sink knows no outcome.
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

    /// A listed transaction is at least partly published. If only one sink can list, its ids are still returned, and a
    /// missing id proves nothing. An empty list of that kind becomes `None` (unknown), because it would claim that
    /// nothing is published.
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let output = self.output.list_visible(client).await?;
        let Some(letters) = &self.letters else { return Ok(output) };
        let lists = [output, letters.list_visible(client).await?];
        let is_complete = lists.iter().all(Option::is_some);
        let mut newest = Newest::default();
        newest.extend(lists.into_iter().flatten().flatten());
        Ok(Some(newest.into_ids()).filter(|visible| is_complete || !visible.is_empty()))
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

    /// The runtime writes its claim and commit records to *guarded* stores, and stops if they go missing. Users delete
    /// dead letters freely, so that sink's stores are not guarded. They only learn of takeovers and restores.
    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let letters = self.letters.iter().flat_map(|letters| letters.claims(client));
        let letters = letters.map(|claims| Claims { is_guarded: false, ..claims });
        self.output.claims(client).into_iter().chain(letters).collect()
    }
}
