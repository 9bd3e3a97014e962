//! Applies a decision to both sinks.

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};

use super::handle::Handle;
use crate::{
    Claims, Committed, SinkCommitter, SinkError, TxnContext, author::Newest, sinks::composite::CompositeCommitter,
};

#[derive(Clone)]
pub(crate) struct Committer<C> {
    pub(super) output: C,
    pub(super) letters: Option<CompositeCommitter>,
}

impl<C: Clone> Committer<C> {
    pub(in crate::job) fn without_letters(&self) -> Self {
        Self { output: self.output.clone(), letters: None }
    }
}

#[async_trait]
impl<C: SinkCommitter> SinkCommitter for Committer<C> {
    type Handle = Handle<C::Handle>;

    async fn commit(&self, txn: &TxnContext, handle: &Self::Handle) -> Result<Committed, SinkError> {
        let output = self.output.commit(txn, &handle.output).await?;
        let Some(part) = &handle.letters else { return Ok(output) };
        let missing = || SinkError::unusable("a pending transaction has dead letters; add the dead-letter sink again");
        let letters = self.letters.as_ref().ok_or_else(missing)?.commit(txn, part).await?;
        Ok(if letters == Committed::Now { letters } else { output })
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&Self::Handle>) -> Result<(), SinkError> {
        let output = self.output.abort(txn, handle.map(|handle| &handle.output)).await;
        let Some(letters) = &self.letters else { return output };
        // The handle may predate the first dead letter.
        output.and(letters.abort(txn, handle.and_then(|handle| handle.letters.as_ref())).await)
    }

    async fn settle(&self, txn: &TxnContext, handle: &Self::Handle) -> Result<Option<Outcome>, SinkError> {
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

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let output = self.output.list_visible(client).await?;
        let Some(letters) = &self.letters else { return Ok(output) };
        let lists = [output, letters.list_visible(client).await?];
        let (is_complete, mut newest) = (lists.iter().all(Option::is_some), Newest::default());
        newest.extend(lists.into_iter().flatten().flatten());
        Ok(Some(newest.into_ids()).filter(|visible| is_complete || !visible.is_empty()))
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&Self::Handle>) -> Result<(), SinkError> {
        self.output.verify_committed(txn, handle.map(|handle| &handle.output)).await?;
        let Some(letters) = &self.letters else { return Ok(()) };
        letters.verify_committed(txn, handle.and_then(|handle| handle.letters.as_ref())).await
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        self.output.fence(client, epoch).await?;
        let Some(letters) = &self.letters else { return Ok(()) };
        letters.fence(client, epoch).await
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let letters = self.letters.iter().flat_map(|letters| letters.claims(client));
        let letters = letters.map(|claims| Claims { is_guarded: false, ..claims });
        self.output.claims(client).into_iter().chain(letters).collect()
    }
}
