//! What every part of a runtime needs: the coordinator, the sink's committer, and the state all of them share.

use std::{
    future::Future,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use ratified_protocol::{
    ClientItem, ClientName, CommitRequest, EndReason, Epoch, EpochRequest, Outcome, ShortText, Told, Txn, TxnId,
};
use tokio::{sync::watch, time::Instant};

use super::{
    claims::{Guard, Tenure},
    decide::{of_abort, of_ack, of_txn},
    error::RuntimeError,
    metrics,
    payload::undecodable_handle,
    policy::{AcceptedLosses, Observer},
};
use crate::{
    boxed::boxed,
    client::{
        ClientQuery, CoordinatorApi,
        retry::{Attempt, Ended, Limit, RetryDelays, until_settled},
    },
    connector::{
        Committed, TxnContext,
        erased::{DynCommitter, Handle},
    },
    error::{ApiError, Cause, Certainty, SinkError},
    sink::builder::Settings,
};

/// How long a fenced owner looks for the name of the new one.
const OWNER_LOOKUP: Duration = Duration::from_secs(5);

/// The first error, and how far the background committer has come.
#[derive(Debug, Clone, Default)]
pub(crate) struct Status(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    progress: watch::Sender<Progress>,
    /// Whether there is an error: every record asks, and a lock for each would be a good part of what it costs.
    has_failed: AtomicBool,
}

/// What [`Status`] tells.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    /// The error that stopped the runtime.
    pub(crate) error: Option<RuntimeError>,
    /// The failure of a commit or a check in the background, which no call may have returned yet.
    pub(crate) background_error: Option<RuntimeError>,
    /// How many transactions are completed and not finished to the end.
    pub(crate) ending: usize,
    /// Whether what no snapshot names is being looked at.
    pub(crate) is_settling: bool,
    /// The newest transaction finished to the end.
    pub(crate) finished: Option<TxnId>,
    /// How many commits found the data visible.
    pub(crate) already: u64,
}

impl Status {
    /// Refuses once the runtime has stopped.
    pub(crate) fn check(&self) -> Result<(), RuntimeError> {
        if !self.0.has_failed.load(Ordering::Acquire) {
            return Ok(());
        }
        self.0.progress.borrow().error.clone().map_or(Ok(()), Err)
    }

    /// Stops the runtime; the first error stays.
    pub(crate) fn fail(&self, error: RuntimeError) {
        self.0.progress.send_modify(|progress| {
            if progress.error.is_none() {
                metrics::failed();
                tracing::error!(%error, "the sink runtime stopped");
                progress.error = Some(error);
            }
            // Whoever is woken by this must find it.
            self.0.has_failed.store(true, Ordering::Release);
        });
    }

    pub(crate) fn fail_in_background(&self, error: RuntimeError) {
        self.update(|progress| {
            progress.background_error.get_or_insert_with(|| error.clone());
        });
        self.fail(error);
    }

    /// Makes later calls fail, without counting as a failure.
    pub(crate) fn close(&self) {
        self.update(|progress| {
            progress.error.get_or_insert(RuntimeError::Interrupted);
            self.0.has_failed.store(true, Ordering::Release);
        });
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Progress)) {
        self.0.progress.send_modify(change);
    }

    pub(crate) fn now(&self) -> Progress {
        self.0.progress.borrow().clone()
    }

    /// Waits until fewer than `count` transactions are ending, or the runtime has stopped.
    pub(crate) async fn until_fewer_than(&self, count: usize) -> Result<(), RuntimeError> {
        let mut progress = self.0.progress.subscribe();
        // The sender lives as long as `self`: waiting cannot end otherwise.
        let _ = progress.wait_for(|p| p.ending + usize::from(p.is_settling) < count || p.error.is_some()).await;
        self.check()
    }
}

pub(crate) struct Env {
    pub(crate) coordinator: CoordinatorApi,
    pub(crate) committer: Arc<dyn DynCommitter>,
    pub(crate) status: Status,
    pub(crate) observer: Observer,
    /// Who this runtime is.
    pub(crate) owner: ShortText,
    pub(crate) accepted_losses: AcceptedLosses,
    /// Set if the job keeps its state in the destination. It then sends no request to the coordinator.
    pub(crate) tenure: Option<Arc<Tenure>>,
    /// Set once the runtime writes its claim.
    guard: Mutex<Option<Arc<Guard>>>,
}

/// A client as the coordinator lists it.
pub(crate) async fn client_item(
    coordinator: &CoordinatorApi,
    client: &ClientName,
) -> Result<Option<ClientItem>, ApiError> {
    let query = ClientQuery { prefix: Some(client.to_string()), page_size: Some(1), ..ClientQuery::default() };
    Ok(coordinator.clients(&query).await?.items.into_iter().find(|item| item.client_name == *client))
}

impl Env {
    pub(crate) fn new(coordinator: CoordinatorApi, committer: Arc<dyn DynCommitter>, settings: &Settings) -> Self {
        let (observer, owner, (status, guard)) =
            (settings.observer.clone(), settings.owner.clone(), Default::default());
        let accepted_losses = settings.accepted_losses.clone();
        Self {
            coordinator,
            committer,
            status,
            observer,
            owner,
            accepted_losses,
            tenure: settings.tenure.clone(),
            guard,
        }
    }

    pub(crate) fn decode_handle(&self, encoded: &[u8]) -> Result<Handle, RuntimeError> {
        self.committer.decode_handle(encoded).map_err(undecodable_handle)
    }

    pub(crate) fn guard(&self) -> Option<Arc<Guard>> {
        self.guard.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set_guard(&self, guard: Arc<Guard>) {
        *self.guard.lock().unwrap_or_else(PoisonError::into_inner) = Some(guard);
    }

    pub(crate) async fn client_item(&self, client: &ClientName) -> Result<Option<ClientItem>, ApiError> {
        client_item(&self.coordinator.until(Instant::now() + OWNER_LOOKUP), client).await
    }

    /// The fencing error, if the client is confirmed to have a newer owner.
    pub(crate) async fn successor(&self, client: &ClientName, epoch: Epoch) -> Option<RuntimeError> {
        if self.tenure.is_some() {
            return boxed(self.guard()?.successor(self, epoch)).await;
        }
        let item = self.client_item(client).await.ok()?.filter(|item| item.epoch > epoch)?;
        let (client, this) = (item.client_name, self.owner.to_string());
        Some(RuntimeError::Fenced { client, this, current_epoch: Some(item.epoch), owner: item.owner })
    }

    /// The coordinator, within a limit.
    pub(crate) fn limited(&self, limit: Limit) -> CoordinatorApi {
        match limit {
            Limit::Never => self.coordinator.clone(),
            Limit::Until(end) => self.coordinator.until(end),
        }
    }

    /// Why a sink really failed: a newer owner has aborted the transaction and removed what was staged. If that cannot be
    /// learnt soon, what the sink said.
    pub(crate) async fn unless_fenced(&self, txn: &TxnContext, error: RuntimeError) -> RuntimeError {
        if self.tenure.is_some() {
            return self.successor(&txn.client, txn.epoch).await.unwrap_or(error);
        }
        let bounded = self.coordinator.until(Instant::now() + OWNER_LOOKUP);
        match bounded.get(&txn.client, txn.txn_id, None).await {
            Ok(told) if told.end_reason == Some(EndReason::Fenced.into()) => {
                let (client, txn_id) = (txn.client.clone(), txn.txn_id);
                RuntimeError::TxnAborted { client, txn_id, end_reason: told.end_reason }
            }
            _ => error,
        }
    }

    /// Tells both owners of a client that has changed hands: two jobs of one name must be able to find each other.
    pub(crate) async fn name_owners(&self, error: RuntimeError) -> RuntimeError {
        let this = self.owner.to_string();
        match error {
            RuntimeError::Fenced { client, current_epoch, owner, .. } => {
                RuntimeError::Fenced { client, this, current_epoch, owner }
            }
            RuntimeError::TxnAborted { client, end_reason: Some(Told::Known(EndReason::Fenced)), .. } => {
                let item = self.client_item(&client).await.unwrap_or_default();
                let current_epoch = item.as_ref().map(|item| item.epoch);
                RuntimeError::Fenced { client, this, current_epoch, owner: item.and_then(|item| item.owner) }
            }
            other => other,
        }
    }

    /// Decides for commit, or learns what was decided. Carries no epoch: whoever holds the handle of a completed
    /// checkpoint may commit it, before or after another worker's `open`.
    pub(crate) async fn decide_commit(
        &self,
        limit: Limit,
        client: &ClientName,
        id: TxnId,
    ) -> Result<Txn, RuntimeError> {
        of_txn(client, id, self.limited(limit).commit(client, id, &CommitRequest::default(), None).await)
    }

    /// Decides for abort. Returns `false` if the true outcome is commit.
    pub(crate) async fn decide_abort(&self, limit: Limit, txn: &TxnContext) -> Result<bool, RuntimeError> {
        // Without a coordinator, only the owner can decide its transaction.
        if self.tenure.is_some() {
            return Ok(true);
        }
        let request = EpochRequest { epoch: Some(txn.epoch) };
        let decided = self.limited(limit).abort(&txn.client, txn.txn_id, &request, None).await;
        Ok(of_abort(&txn.client, txn.txn_id, decided)?.is_some())
    }

    /// Makes a decided transaction visible.
    pub(crate) async fn sink_commit(
        &self,
        limit: Limit,
        txn: &TxnContext,
        handle: &Handle,
    ) -> Result<Committed, RuntimeError> {
        let how = match self.guard() {
            Some(guard) => boxed(guard.publish(self, limit, txn, handle)).await?,
            None => self.sink_call("sink.commit", limit, || self.committer.commit(txn, handle)).await?,
        };
        Ok(self.count_commit(how))
    }

    pub(crate) fn count_commit(&self, how: Committed) -> Committed {
        metrics::committed(how);
        if how == Committed::Already {
            self.status.update(|progress| progress.already += 1);
        }
        how
    }

    /// Removes what is staged under an aborted transaction.
    pub(crate) async fn sink_abort(
        &self,
        limit: Limit,
        txn: &TxnContext,
        handle: Option<&Handle>,
    ) -> Result<(), RuntimeError> {
        self.sink_call("sink.abort", limit, || self.committer.abort(txn, handle)).await?;
        metrics::aborted();
        Ok(())
    }

    /// Tells the coordinator that the sink has applied the outcome.
    pub(crate) async fn ack(&self, limit: Limit, txn: &TxnContext, outcome: Outcome) -> Result<(), RuntimeError> {
        if self.tenure.is_some() {
            return Ok(());
        }
        let participant = (&txn.client).into();
        of_ack(self.limited(limit).ack(&txn.client, txn.txn_id, &participant, outcome).await)
    }

    /// Repeats a call of the sink until it settles or the limit is reached.
    pub(crate) async fn sink_call<T: Send, F, Fut>(
        &self,
        call: &'static str,
        limit: Limit,
        f: F,
    ) -> Result<T, RuntimeError>
    where
        F: Fn() -> Fut + Send + Sync,
        Fut: Future<Output = Result<T, SinkError>> + Send,
    {
        sink_call(call, self.coordinator.delays(), limit, f).await
    }
}

/// Repeats a call of a sink until it settles or the limit is reached.
pub(crate) async fn sink_call<T: Send, F, Fut>(
    call: &'static str,
    delays: RetryDelays,
    limit: Limit,
    f: F,
) -> Result<T, RuntimeError>
where
    F: Fn() -> Fut + Send + Sync,
    Fut: Future<Output = Result<T, SinkError>> + Send,
{
    let settled = until_sink_settles(call, delays, limit, f).await;
    settled.map_err(|error| RuntimeError::Sink { call, error })
}

/// As [`sink_call`], for callers with errors of their own.
pub(crate) async fn until_sink_settles<T: Send, F, Fut>(
    call: &'static str,
    delays: RetryDelays,
    limit: Limit,
    f: F,
) -> Result<T, SinkError>
where
    F: Fn() -> Fut + Send + Sync,
    Fut: Future<Output = Result<T, SinkError>> + Send,
{
    boxed(repeat(call, delays, limit, &|| boxed(f()))).await
}

/// Takes a trait object, so that the loop is not compiled again for each call site.
async fn repeat<'a, T>(
    call: &'static str,
    delays: RetryDelays,
    limit: Limit,
    f: &(dyn Fn() -> BoxFuture<'a, Result<T, SinkError>> + Sync),
) -> Result<T, SinkError> {
    let attempt = || async move {
        match limited_call(limit, f()).await {
            Err(SinkError::Retry { after, cause, .. }) => Attempt::Again { after, cause },
            Err(error @ SinkError::Rejected(_)) => Attempt::Settled(Err(error)),
            Ok(value) => Attempt::Settled(Ok(value)),
        }
    };
    until_settled(call, delays, limit, attempt).await.map_err(Ended::into_sink_error)
}

async fn limited_call<T>(limit: Limit, call: impl Future<Output = Result<T, SinkError>>) -> Result<T, SinkError> {
    match limit {
        Limit::Never => call.await,
        Limit::Until(end) => match tokio::time::timeout_at(end, call).await {
            Ok(result) => result,
            Err(_) => Err(SinkError::indeterminate("timed out")),
        },
    }
}

impl Ended<SinkError> {
    pub(crate) fn into_sink_error(self) -> SinkError {
        match self {
            Self::Failed(error) => error,
            Self::GaveUp { attempts, cause } => SinkError::Retry {
                after: None,
                certainty: Certainty::Indeterminate,
                cause: Cause::new(format!("failed after {attempts} attempts: {cause}")),
            },
        }
    }
}
