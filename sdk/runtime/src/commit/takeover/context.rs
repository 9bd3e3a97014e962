//! The state that all steps of one `open` share.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, Epoch, Incarnation, OpenRequest, Payload, TxnId};
use uuid::Uuid;

use super::{Authority, DynSinkBuilder, Repair, Settings};
use crate::{
    backoff::RetryLimit,
    commit::{
        claims::{Foreign, WriterClaim, rivals, store_error},
        destination::{Destination, until_sink_settles},
        error::{Result, RuntimeError},
        write::Session,
    },
    connector::{TxnContext, erased::DynSink},
    error::SinkError,
    pending::PendingStore,
    redact::escaped,
};

pub(crate) struct OpenContext {
    pub(crate) session: Arc<Session>,
    /// The session's destination and its authority, of which the session sees only a part.
    pub(crate) destination: Arc<Destination>,
    pub(crate) authority: Arc<dyn Authority>,
    pub(crate) settings: Settings,
    pub(crate) sink: Arc<dyn DynSink>,
    pub(crate) pending: Arc<dyn PendingStore>,
    /// The deadline of the whole `open`, once the sink is connected.
    pub(crate) limit: RetryLimit,
    /// The incarnation and the condition of the `open` request, which stay the same when it is repeated.
    pub(crate) request: OpenRequest,
}

impl OpenContext {
    pub(crate) async fn connect(builder: DynSinkBuilder, client: &ClientName) -> Result<Self> {
        let destination = builder.connect().await?;
        let authority = builder.authority.clone().for_session();
        let session = Arc::new(Session::new(destination.clone(), authority.clone(), builder.settings.observer.clone()));
        builder.sink.capabilities().services.catch_up(client).await; // Slow reads run before the deadline.
        let limit = builder.settings.open_limit();
        let DynSinkBuilder { sink, pending, settings, .. } = builder;
        let request = match &settings.opener {
            Some(opener) => opener.next_request(), // The opener remembers this process's earlier opens.
            None => OpenRequest::new(Incarnation::new(Uuid::new_v4())),
        };
        Ok(Self { session, destination, authority, settings, sink, pending, limit, request })
    }

    pub(crate) fn new_claim(&self, client: &ClientName, epoch: Epoch) -> Arc<WriterClaim> {
        let mut claim = WriterClaim::new(&self.destination, self.authority.clone(), client, epoch);
        claim.is_command = self.settings.action.is_some();
        Arc::new(claim)
    }

    /// For a process that has no epoch, and only compares the records of others with its own.
    pub(crate) fn reader(&self, client: &ClientName) -> WriterClaim {
        WriterClaim::new(&self.destination, self.authority.clone(), client, Epoch::new(0))
    }

    pub(crate) fn place(&self) -> String {
        let places: Vec<_> = self.sink.capabilities().places.iter().map(ToString::to_string).collect();
        if places.is_empty() { "an unknown location".to_owned() } else { places.join(", ") }
    }

    pub(crate) fn repair(&self) -> Option<&Repair> {
        self.settings.repair.as_ref()
    }

    /// Whether a repair continues from this transaction or a later one.
    pub(crate) fn is_adopted(&self, txn: TxnId) -> bool {
        self.repair().is_some_and(|repair| repair.keeps(txn))
    }

    /// Removes a transaction's staged data. If the sink rejects the abort, the data stays and the job continues.
    pub(crate) async fn try_remove_staged(&self, txn: &TxnContext) -> Result<()> {
        let removed = self.destination.remove_staged(self.limit, txn, None).await;
        let Err(RuntimeError::Sink { error: SinkError::Rejected(why), .. }) = removed else { return removed };
        // The sink's remedy would be to delete output that the operator has chosen to keep.
        let is_kept = self.repair().is_some_and(|repair| repair.previewed_output >= Some(txn.txn_id));
        if !is_kept {
            tracing::warn!(client = %txn.client, txn_id = %txn.txn_id, why = %escaped(&why), "cannot remove a \
                transaction; it may be published in part");
        }
        Ok(())
    }

    /// The error for data in the sink that the authority does not know. It names the other writer if it can.
    pub(crate) async fn unknown_data(&self, claim: &WriterClaim, foreign: Foreign) -> RuntimeError {
        // A process that has committed since this one was the writer has taken over, with its own coordinator.
        let was_writer = self.settings.opener.as_ref().is_some_and(|opener| opener.has_claimed());
        if was_writer && !foreign.published.is_empty() {
            let lists = claim.records.list().await.unwrap_or_default();
            let fenced = rivals::fenced(claim, &lists).await;
            if matches!(&fenced, RuntimeError::Fenced { this, owner: Some(other), .. } if this != other) {
                return fenced;
            }
        }
        rivals::ahead(claim, self.session.claim().as_deref(), self.place(), foreign).await
    }

    /// The error that explains unknown data without a lost state: a later owner, or an outage that could hide one.
    pub(crate) async fn successor_or_outage(&self, client: &ClientName, epoch: Epoch) -> Option<RuntimeError> {
        let Self { session, authority, .. } = self;
        if let Some(fenced) = session.successor(client, epoch).await {
            return Some(fenced);
        }
        // That lookup also returns `None` during an outage, so the records are read again for their error.
        let claim = session.claim()?;
        match claim.records.list().await {
            Ok(lists) if authority.later_epoch(&lists, epoch).is_some() => Some(rivals::fenced(&claim, &lists).await),
            Ok(_) => None,
            Err(error) => error.is_temporary().then_some(error),
        }
    }

    /// Fences earlier owners in the sink itself. The sink may reject the epoch because it has a higher one from another
    /// authority. That one is replaced if this process has the claim, and `is_owner` confirms that it has no successor.
    pub(crate) async fn fence_sink(
        &self,
        client: &ClientName,
        epoch: Epoch,
        is_owner: BoxFuture<'_, Result<bool>>,
    ) -> Result<()> {
        let Self { session, destination, limit, .. } = self;
        let fence = || destination.sink_call("sink.fence", *limit, || destination.committer.fence(client, epoch));
        let result = fence().await;
        let is_rejected = result.as_ref().is_err_and(RuntimeError::is_sink_rejection);
        let is_claimed = session.claim().is_some_and(|claim| claim.client() == client && !claim.records.is_empty());
        if !is_rejected || !is_claimed || !is_owner.await? {
            return result;
        }
        for claims in destination.committer.claims(client) {
            let forget = || claims.store.forget_epoch();
            until_sink_settles("sink.claims", destination.delays, *limit, forget).await.map_err(store_error)?;
        }
        fence().await
    }

    /// A transaction's payload. It is fetched from the authority if a listing has left it out.
    pub(crate) async fn payload(
        &self,
        client: &ClientName,
        id: TxnId,
        listed: Option<Payload>,
    ) -> Result<Option<Payload>> {
        match listed {
            Some(payload) => Ok(Some(payload)),
            None => Ok(self.authority.look_up(self.limit, client, id).await?.and_then(|txn| txn.payload)),
        }
    }
}
