//! What one open sink shares with its background tasks: the destination, the authority and the claim.

use std::sync::{Arc, Mutex, PoisonError};

use ratified_protocol::{ClientName, EndReason, Epoch, MaybeKnown};

use crate::{
    backoff::RetryLimit,
    boxed::boxed,
    commit::{
        claims::{Chain, WriterClaim},
        destination::{Destination, Status},
        error::{Result, RuntimeError},
        policy::Observer,
        settle::{Decisions, find_owner},
    },
    connector::{Committed, TxnContext, erased::Handle},
};

pub(crate) struct Session {
    pub(crate) destination: Arc<Destination>,
    /// The destination's status. Every record checks it, so it is kept one pointer nearer.
    pub(crate) status: Status,
    pub(crate) authority: Arc<dyn Decisions>,
    pub(crate) observer: Observer,
    /// Set before the claim is written, so that a failed `open` removes it. At-least-once mode has none.
    claim: Mutex<Option<Arc<WriterClaim>>>,
}

impl Session {
    pub(crate) fn new(destination: Arc<Destination>, authority: Arc<dyn Decisions>, observer: Observer) -> Self {
        Self { status: destination.status.clone(), destination, authority, observer, claim: Mutex::default() }
    }

    /// For a worker that finishes and checks a client's commits without writing the claim.
    pub(crate) fn finisher(&self, client: &ClientName, epoch: Epoch) -> WriterClaim {
        let mut claim = WriterClaim::new(&self.destination, self.authority.clone(), client, epoch);
        claim.is_required = false;
        claim
    }

    pub(crate) fn claim(&self) -> Option<Arc<WriterClaim>> {
        self.claim.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The claim, which every exactly-once sink has once it is open.
    pub(crate) fn required_claim(&self) -> Result<Arc<WriterClaim>> {
        self.claim().ok_or(RuntimeError::Interrupted)
    }

    pub(crate) fn set_claim(&self, claim: Arc<WriterClaim>) {
        *self.claim.lock().unwrap_or_else(PoisonError::into_inner) = Some(claim);
    }

    pub(crate) async fn successor(&self, client: &ClientName, epoch: Epoch) -> Option<RuntimeError> {
        self.authority.successor(&self.destination.owner, self.claim().as_deref(), client, epoch).await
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
        let this = self.destination.owner.to_string();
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

    /// With a claim, `Chain` also requires the commit's predecessor, and records the commit in the destination.
    pub(crate) async fn publish(&self, limit: RetryLimit, txn: &TxnContext, handle: &Handle) -> Result<Committed> {
        let how = match self.claim() {
            Some(claim) => boxed(Chain::new(&claim, limit).publish(txn, handle)).await?,
            None => self.destination.publish_unrecorded(limit, txn, handle).await?,
        };
        Ok(self.destination.count_commit(how))
    }
}
