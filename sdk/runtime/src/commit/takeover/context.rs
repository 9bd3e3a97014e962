//! The state that all steps of one `open` share.

use std::sync::Arc;

use ratified_protocol::{ClientName, Epoch, Incarnation, OpenRequest, TxnId};
use uuid::Uuid;

use super::builder::{DynSinkBuilder, Settings};
use crate::{
    backoff::RetryLimit,
    commit::{
        claims::{Foreign, WriterClaim, rivals},
        error::RuntimeError,
        operate::Repair,
        write::Session,
    },
    connector::{TxnContext, erased::DynSink},
    error::SinkError,
    pending::PendingStore,
    redact::escaped,
};

pub(crate) struct OpenContext {
    pub(crate) session: Arc<Session>,
    pub(crate) settings: Settings,
    pub(crate) sink: Arc<dyn DynSink>,
    pub(crate) pending: Arc<dyn PendingStore>,
    /// The deadline of the whole `open`, once the sink is connected.
    pub(crate) limit: RetryLimit,
    /// The incarnation and the condition of the `open` request, which stay the same when it is repeated.
    pub(crate) request: OpenRequest,
}

impl OpenContext {
    pub(crate) async fn connect(builder: DynSinkBuilder, client: &ClientName) -> Result<Self, RuntimeError> {
        let session = Arc::new(Session::connect(&builder, builder.settings.open_limit()).await?);
        builder.sink.capabilities().services.catch_up(client).await;
        let limit = builder.settings.open_limit();
        let DynSinkBuilder { sink, pending, settings, .. } = builder;
        let request = match &settings.opener {
            Some(opener) => opener.next_request(),
            None => OpenRequest::new(Incarnation::new(Uuid::new_v4())),
        };
        Ok(Self { session, settings, sink, pending, limit, request })
    }

    pub(crate) fn new_claim(&self, client: &ClientName, epoch: Epoch) -> Arc<WriterClaim> {
        let mut claim = WriterClaim::new(&self.session, client, epoch);
        claim.is_command = self.settings.action.is_some();
        Arc::new(claim)
    }

    /// The sink's location, for messages.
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
    pub(crate) async fn try_remove_staged(&self, txn: &TxnContext) -> Result<(), RuntimeError> {
        let is_published = self.repair().is_some_and(|repair| repair.previewed_output >= Some(txn.txn_id));
        match self.session.remove_staged(self.limit, txn, None).await {
            // The sink's remedy would be to delete output that the operator has chosen to keep.
            Err(RuntimeError::Sink { error: SinkError::Rejected(_), .. }) if is_published => Ok(()),
            Err(RuntimeError::Sink { error: SinkError::Rejected(why), .. }) => {
                tracing::warn!(client = %txn.client, txn_id = %txn.txn_id, why = %escaped(&why), "cannot remove a transaction; it may be published in part");
                Ok(())
            }
            removed => removed,
        }
    }

    /// The error for data in the sink that the authority does not know. It names the other writer if it can.
    pub(crate) async fn unknown_data(&self, claim: &WriterClaim, foreign: Foreign) -> RuntimeError {
        // A process that has committed since this one was the writer has taken over, with its own coordinator.
        let was_writer = self.settings.opener.as_ref().is_some_and(|opener| opener.has_claimed());
        if was_writer && !foreign.published.is_empty() {
            let lists = claim.records.list().await.unwrap_or_default();
            let fenced = rivals::fenced(&self.session, claim, &lists).await;
            if matches!(&fenced, RuntimeError::Fenced { this, owner: Some(other), .. } if this != other) {
                return fenced;
            }
        }
        rivals::ahead(&self.session, claim, self.place(), foreign).await
    }

    /// The error that explains unknown data without a lost state: a later owner, or an outage that could hide one.
    pub(crate) async fn successor_or_outage(&self, client: &ClientName, epoch: Epoch) -> Option<RuntimeError> {
        let session = &self.session;
        if let Some(fenced) = session.successor(client, epoch).await {
            return Some(fenced);
        }
        // That lookup also finds nothing if it fails.
        let claim = session.claim()?;
        match claim.records.list().await {
            Ok(lists) if session.authority.later_epoch(&lists, epoch).is_some() => {
                Some(rivals::fenced(session, &claim, &lists).await)
            }
            Ok(_) => None,
            Err(error) => error.is_temporary().then_some(error),
        }
    }
}
