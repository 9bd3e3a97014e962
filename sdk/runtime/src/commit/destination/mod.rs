//! A connected sink: the calls of its committer, with retries. It knows nothing of claims or of the authority.

mod retry;
mod status;

use std::sync::Arc;

use ratified_protocol::{ClientName, ShortText, TxnId};

pub(crate) use self::{
    retry::{sink_call, until_sink_settles},
    status::Status,
};
use crate::{
    backoff::{RetryDelays, RetryLimit},
    commit::{
        error::{Loss, Result, RuntimeError},
        formats::{Lineage, undecodable_handle},
        metrics,
        policy::AcceptedLosses,
    },
    connector::{
        Committed, TxnContext,
        erased::{DynCommitter, Handle},
    },
    error::SinkError,
};

#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) committer: Arc<dyn DynCommitter>,
    pub(crate) status: Status, // The first error and the counts of commits, shared with the background task.
    /// The name under which other processes see this one.
    pub(crate) owner: ShortText,
    pub(crate) accepted_losses: AcceptedLosses,
    pub(crate) delays: RetryDelays,
    pub(crate) targets: Vec<String>, // The tables or topics that the sink writes.
    pub(crate) allows_new_targets: bool,
    /// The checksum of the destination's id, if it is known.
    pub(crate) system: Option<u32>,
}

impl Destination {
    pub(crate) fn without_letters(&self) -> Self {
        let committer = self.committer.without_letters().unwrap_or_else(|| self.committer.clone());
        Self { committer, status: Status::default(), ..self.clone() }
    }

    /// The description of the conflict, if the stored position belongs to other tables or topics than this sink's.
    pub(crate) fn new_targets(&self, lineage: &Lineage) -> Option<String> {
        lineage.other_targets(&self.targets).filter(|_| !self.allows_new_targets)
    }

    pub(crate) fn decode_handle(&self, encoded: &[u8]) -> Result<Handle> {
        self.committer.decode_handle(encoded).map_err(undecodable_handle)
    }

    /// Calls the sink's `commit` without checking or writing commit records.
    pub(crate) async fn publish_unrecorded(
        &self,
        limit: RetryLimit,
        txn: &TxnContext,
        handle: &Handle,
    ) -> Result<Committed> {
        let commit = || self.committer.commit(txn, handle);
        let result = until_sink_settles("sink.commit", self.delays, limit, commit).await;
        result.map_err(|error| Loss::Unpublishable.error(error)) // Gives a loss its kind: decided data is gone.
    }

    pub(crate) fn count_commit(&self, how: Committed) -> Committed {
        metrics::committed(how);
        if how == Committed::Already {
            self.status.update(|progress| progress.already += 1);
        }
        how
    }

    pub(crate) async fn remove_staged(
        &self,
        limit: RetryLimit,
        txn: &TxnContext,
        handle: Option<&Handle>,
    ) -> Result<()> {
        self.sink_call("sink.abort", limit, || self.committer.abort(txn, handle)).await?;
        metrics::aborted();
        Ok(())
    }

    pub(crate) async fn list_staged(&self, limit: RetryLimit, client: &ClientName) -> Result<Vec<TxnId>> {
        self.sink_call("sink.list_staged", limit, || self.committer.list_staged(client)).await
    }

    pub(crate) async fn list_visible(&self, limit: RetryLimit, client: &ClientName) -> Result<Option<Vec<TxnId>>> {
        self.sink_call("sink.list_visible", limit, || self.committer.list_visible(client)).await
    }

    pub(crate) async fn sink_call<T: Send, Fut: Future<Output = Result<T, SinkError>> + Send>(
        &self,
        call: &'static str,
        limit: RetryLimit,
        attempt: impl Fn() -> Fut + Send + Sync,
    ) -> Result<T> {
        sink_call(call, self.delays, limit, attempt).await
    }

    /// Repeats all steps of `attempt` after a temporary error of the sink, which may have been a failover.
    pub(crate) async fn retry<T: Send, Fut: Future<Output = Result<T>> + Send>(
        &self,
        call: &'static str,
        limit: RetryLimit,
        attempt: impl Fn() -> Fut + Send + Sync,
    ) -> Result<T> {
        // Only a temporary error of the sink reaches the retry loop. Any other result passes through inside `Ok`.
        let once = || async {
            match attempt().await {
                Err(RuntimeError::Sink { error: error @ SinkError::Retry { .. }, .. }) => Err(error),
                settled => Ok(settled),
            }
        };
        self.sink_call(call, limit, once).await?
    }

    pub(crate) fn retry_claims<T: Send, Fut: Future<Output = Result<T>> + Send>(
        &self,
        limit: RetryLimit,
        attempt: impl Fn() -> Fut + Send + Sync,
    ) -> impl Future<Output = Result<T>> + Send {
        self.retry("sink.claims", limit, attempt)
    }

    pub(crate) async fn visible_once(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>> {
        let visible = self.committer.list_visible(client).await;
        visible.map_err(|error| RuntimeError::Sink { call: "sink.list_visible", error })
    }
}
