//! How a job or a `JobSink::named` opens its client: it creates the client only on proof of a first start, and reopens
//! it only while it still holds the epoch.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Incarnation, OpenRequest, OpenResponse};
use tokio::time::timeout;
use uuid::Uuid;

use super::{ClientOpener, DynSinkBuilder, opener::FirstStartProof};
use crate::{
    api::CoordinatorApi,
    boxed::boxed,
    commit::{
        claims::WriterClaim,
        error::{Result, RuntimeError},
        rules::{Condition, interpret_client_response},
        settle::LOOKUP_TIMEOUT,
    },
};

/// Shared by all attempts of one job.
#[derive(Debug)]
pub(crate) struct Ownership {
    /// Set with the first epoch. The job's supervisor retries temporary errors only after that.
    has_opened: Arc<AtomicBool>,
    /// The client had an epoch before this value was created.
    is_continuing: bool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    epoch: Option<Epoch>,
    /// An `open` has succeeded, so the client must exist from now on.
    is_known: bool,
    /// The random id of an `open` that may have taken effect. Only its own retry can tell it from another owner's.
    unanswered: Option<Incarnation>,
    /// This process has been the destination's only writer, so unknown commits there are a successor's.
    has_claimed: bool,
}

impl Ownership {
    /// With an `epoch`, even the first `open` is conditional on it.
    pub(crate) fn new(has_opened: Arc<AtomicBool>, epoch: Option<Epoch>) -> Self {
        Self { has_opened, is_continuing: epoch.is_some(), state: Mutex::new(State { epoch, ..State::default() }) }
    }

    /// Makes the next `open` unconditional.
    pub(crate) fn release(&self) {
        let mut state = self.lock();
        *state = State { is_known: state.is_known, ..State::default() };
    }

    /// The fencing error, if the client is confirmed to have a newer owner.
    pub(crate) async fn find_successor(&self, builder: &DynSinkBuilder, client: &ClientName) -> Option<RuntimeError> {
        let epoch = match *self.lock() {
            // After an unanswered `open`, a newer epoch may be this process's own.
            State { epoch, unanswered: None, .. } => epoch?,
            _ => return None,
        };
        let mut claim = None;
        if builder.authority.coordinator().is_none() {
            // Head records can be read only through the sink.
            let destination = timeout(LOOKUP_TIMEOUT, boxed(builder.connect())).await.ok()?.ok()?;
            claim = Some(WriterClaim::new(&destination, builder.authority.clone(), client, epoch));
        }
        builder.authority.successor(&builder.settings.owner, claim.as_ref(), client, epoch).await
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl ClientOpener for Ownership {
    fn next_request(&self) -> OpenRequest {
        let mut state = self.lock();
        let incarnation = *state.unanswered.get_or_insert(Incarnation::new(Uuid::new_v4()));
        OpenRequest { if_epoch: state.epoch, ..OpenRequest::new(incarnation) }
    }

    async fn open(
        &self,
        coordinator: &CoordinatorApi,
        client: &ClientName,
        mut request: OpenRequest,
        proof: FirstStartProof<'_>,
    ) -> Result<OpenResponse> {
        let may_create = !self.lock().is_known;
        request.create &= may_create;
        let opened = match interpret_client_response(client, coordinator.open(client, &request).await) {
            Err(RuntimeError::ClientUnknown { .. }) => {
                let proof = proof.await; // It holds if neither the pending store nor the sink shows an earlier run.
                // Also sent without proof: the data in the sink may belong to a copy that has just created the client.
                request.create = proof.is_ok() && may_create;
                match interpret_client_response(client, coordinator.open(client, &request).await) {
                    Err(unknown @ RuntimeError::ClientUnknown { .. }) => Err(proof.err().unwrap_or(unknown)),
                    opened => opened,
                }
            }
            opened => opened,
        }?;
        self.note_epoch(opened.epoch);
        self.note_open();
        Ok(opened)
    }

    fn condition(&self) -> Condition {
        self.lock().epoch.map_or(Condition::Always, Condition::Owning)
    }

    fn note_epoch(&self, epoch: Epoch) {
        let mut state = self.lock();
        state.epoch = Some(epoch);
        state.unanswered = None;
        self.has_opened.store(true, Relaxed);
    }

    fn note_open(&self) {
        self.lock().is_known = true;
    }

    fn note_claim(&self) {
        self.lock().has_claimed = true;
    }

    fn has_claimed(&self) -> bool {
        self.lock().has_claimed
    }

    fn may_be_first(&self) -> bool {
        !self.is_continuing && !self.has_claimed()
    }
}
