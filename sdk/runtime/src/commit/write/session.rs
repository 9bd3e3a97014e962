//! What one opened sink shares with its background tasks: the authority, the sink's committer, the claim and the
//! status.

use std::sync::{Arc, Mutex, PoisonError};

use ratified_protocol::{ClientName, EndReason, Epoch, MaybeKnown, ShortText, TxnId};

use crate::{
    backoff::{RetryDelays, RetryLimit},
    boxed::boxed,
    commit::{
        claims::{Chain, WriterClaim},
        destination::{Status, sink_call, until_sink_settles},
        error::RuntimeError,
        error_kinds::Loss,
        formats::{Lineage, undecodable_handle},
        metrics,
        policy::{AcceptedLosses, Observer},
        settle::find_owner,
        takeover::{Authority, DynSinkBuilder},
    },
    connector::{
        Committed, TxnContext,
        erased::{DynCommitter, Handle},
    },
    error::SinkError,
};

pub(crate) struct Session {
    pub(crate) authority: Arc<dyn Authority>,
    pub(crate) committer: Arc<dyn DynCommitter>,
    pub(crate) status: Status,
    pub(crate) observer: Observer,
    /// The name under which other processes see this one.
    pub(crate) owner: ShortText,
    pub(crate) accepted_losses: AcceptedLosses,
    pub(crate) delays: RetryDelays,
    /// See [`Capabilities::targets`](crate::author::Capabilities::targets).
    pub(crate) targets: Vec<String>,
    pub(crate) allows_new_targets: bool,
    /// See [`Settings::system`](super::Settings::system).
    pub(crate) system: Option<u32>,
    pub(crate) inspects_engine: bool,
    /// Set before the claim is written, so that a failed `open` removes it. At-least-once mode has none.
    claim: Mutex<Option<Arc<WriterClaim>>>,
}

impl Session {
    /// Connects the sink's committer. This sends no request to the authority.
    pub(crate) async fn connect(builder: &DynSinkBuilder, limit: RetryLimit) -> Result<Self, RuntimeError> {
        let DynSinkBuilder { sink, authority, settings, .. } = builder;
        let committer = sink_call("sink.committer", settings.delays, limit, || sink.committer()).await?;
        Ok(Self {
            authority: authority.clone().for_session(),
            committer,
            status: Status::default(),
            observer: settings.observer.clone(),
            owner: settings.owner.clone(),
            accepted_losses: settings.accepted_losses.clone(),
            delays: settings.delays,
            targets: sink.capabilities().targets,
            allows_new_targets: settings.allows_new_targets,
            system: settings.system.get().copied(),
            inspects_engine: settings.inspects_engine,
            claim: Mutex::default(),
        })
    }

    /// Says that a coordinator's position belongs to other targets than this sink's.
    pub(crate) fn new_targets(&self, lineage: &Lineage) -> Option<String> {
        lineage.other_targets(&self.targets).filter(|_| !self.allows_new_targets)
    }

    /// A session with the same authority, for a part of the sink.
    pub(crate) fn with_committer(&self, committer: Arc<dyn DynCommitter>) -> Self {
        Self {
            authority: self.authority.clone(),
            committer,
            status: Status::default(),
            observer: self.observer.clone(),
            owner: self.owner.clone(),
            accepted_losses: self.accepted_losses.clone(),
            delays: self.delays,
            targets: self.targets.clone(),
            allows_new_targets: self.allows_new_targets,
            system: self.system,
            inspects_engine: self.inspects_engine,
            claim: Mutex::default(),
        }
    }

    pub(crate) fn claim(&self) -> Option<Arc<WriterClaim>> {
        self.claim.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The claim, which every exactly-once sink has once it is open.
    pub(crate) fn required_claim(&self) -> Result<Arc<WriterClaim>, RuntimeError> {
        self.claim().ok_or(RuntimeError::Interrupted)
    }

    pub(crate) fn set_claim(&self, claim: Arc<WriterClaim>) {
        *self.claim.lock().unwrap_or_else(PoisonError::into_inner) = Some(claim);
    }

    /// The fencing error, if the client is confirmed to have an owner after `epoch`.
    pub(crate) async fn successor(&self, client: &ClientName, epoch: Epoch) -> Option<RuntimeError> {
        self.authority.successor(self, client, epoch).await
    }

    /// Replaces the error of a `prepare` request with the fencing error, if a successor caused it. Between two attempts
    /// of the request, a successor can find the transaction prepared and abort it with an ordinary request.
    pub(crate) async fn explain_failed_prepare(&self, txn: &TxnContext, error: RuntimeError) -> RuntimeError {
        match error {
            RuntimeError::TxnAborted { .. } => self.successor(&txn.client, txn.epoch).await.unwrap_or(error),
            other => other,
        }
    }

    /// Adds both owners to a fencing error, so that an operator can find two jobs of one name.
    pub(crate) async fn name_owners(&self, error: RuntimeError) -> RuntimeError {
        let this = self.owner.to_string();
        match error {
            RuntimeError::Fenced { client, current_epoch, owner, .. } => {
                RuntimeError::Fenced { client, this, current_epoch, owner }
            }
            RuntimeError::TxnAborted { client, end_reason: Some(MaybeKnown::Known(EndReason::Fenced)), .. } => {
                let item = match self.authority.coordinator() {
                    Some(coordinator) => find_owner(coordinator, &client).await.unwrap_or_default(),
                    None => None,
                };
                let current_epoch = item.as_ref().map(|item| item.epoch);
                RuntimeError::Fenced { client, this, current_epoch, owner: item.and_then(|item| item.owner) }
            }
            other => other,
        }
    }

    pub(crate) fn decode_handle(&self, encoded: &[u8]) -> Result<Handle, RuntimeError> {
        self.committer.decode_handle(encoded).map_err(undecodable_handle)
    }

    /// Makes a decided transaction visible.
    pub(crate) async fn publish(
        &self,
        limit: RetryLimit,
        txn: &TxnContext,
        handle: &Handle,
    ) -> Result<Committed, RuntimeError> {
        let how = match self.claim() {
            Some(claim) => boxed(Chain::new(self, &claim, limit).publish(txn, handle)).await?,
            None => self.publish_unrecorded(limit, txn, handle).await?,
        };
        Ok(self.count_commit(how))
    }

    /// Calls the sink's `commit` without checking or writing commit records.
    pub(crate) async fn publish_unrecorded(
        &self,
        limit: RetryLimit,
        txn: &TxnContext,
        handle: &Handle,
    ) -> Result<Committed, RuntimeError> {
        let commit = || self.committer.commit(txn, handle);
        let result = until_sink_settles("sink.commit", self.delays, limit, commit).await;
        result.map_err(|error| Loss::Unpublishable.error(error))
    }

    pub(crate) fn count_commit(&self, how: Committed) -> Committed {
        metrics::committed(how);
        if how == Committed::Already {
            self.status.update(|progress| progress.already += 1);
        }
        how
    }

    /// Removes the staged data of an aborted transaction.
    pub(crate) async fn remove_staged(
        &self,
        limit: RetryLimit,
        txn: &TxnContext,
        handle: Option<&Handle>,
    ) -> Result<(), RuntimeError> {
        self.sink_call("sink.abort", limit, || self.committer.abort(txn, handle)).await?;
        metrics::aborted();
        Ok(())
    }

    pub(crate) async fn list_staged(&self, limit: RetryLimit, client: &ClientName) -> Result<Vec<TxnId>, RuntimeError> {
        self.sink_call("sink.list_staged", limit, || self.committer.list_staged(client)).await
    }

    pub(crate) async fn list_visible(
        &self,
        limit: RetryLimit,
        client: &ClientName,
    ) -> Result<Option<Vec<TxnId>>, RuntimeError> {
        self.sink_call("sink.list_visible", limit, || self.committer.list_visible(client)).await
    }

    /// Repeats a call of the sink after temporary errors, until the limit.
    pub(crate) async fn sink_call<T: Send, F, Fut>(
        &self,
        call: &'static str,
        limit: RetryLimit,
        f: F,
    ) -> Result<T, RuntimeError>
    where
        F: Fn() -> Fut + Send + Sync,
        Fut: Future<Output = Result<T, SinkError>> + Send,
    {
        sink_call(call, self.delays, limit, f).await
    }

    /// Repeats all steps of `attempt` after a temporary error of the sink, which may have been a failover.
    pub(crate) async fn retry<T: Send, Fut>(
        &self,
        call: &'static str,
        limit: RetryLimit,
        attempt: impl Fn() -> Fut + Send + Sync,
    ) -> Result<T, RuntimeError>
    where
        Fut: Future<Output = Result<T, RuntimeError>> + Send,
    {
        let once = || async {
            match attempt().await {
                Err(RuntimeError::Sink { error: error @ SinkError::Retry { .. }, .. }) => Err(error),
                settled => Ok(settled),
            }
        };
        self.sink_call(call, limit, once).await?
    }

    /// Like [`retry`](Self::retry), for steps that use the destination's records.
    pub(crate) fn retry_claims<T: Send, Fut>(
        &self,
        limit: RetryLimit,
        attempt: impl Fn() -> Fut + Send + Sync,
    ) -> impl Future<Output = Result<T, RuntimeError>> + Send
    where
        Fut: Future<Output = Result<T, RuntimeError>> + Send,
    {
        self.retry("sink.claims", limit, attempt)
    }
}
