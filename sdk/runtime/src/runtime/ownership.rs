//! How a supervised job opens its client: it creates the client only on proof of a first start, and reopens it only
//! while it still holds the epoch.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ratified_protocol::{ClientName, Code, Epoch, Incarnation, OpenAnswer, OpenRequest, ShortText};
use tokio::time::Instant;
use uuid::Uuid;

use super::{decide::of_client, error::RuntimeError, open::Opening};
use crate::{
    api::{ClientQuery, CoordinatorApi},
    connector::{SinkCommitter, TwoPhaseSink},
    error::ApiError,
    pending::PendingContents,
};

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Shared by all attempts of one job.
#[derive(Debug, Default)]
pub(crate) struct Ownership(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    epoch: Option<Epoch>,
    /// Whether the first `open` found a commit.
    resumed: Option<bool>,
    /// An `open` that may have taken effect. Only its own retry can tell it from another owner's.
    unanswered: Option<Incarnation>,
}

impl Ownership {
    pub(crate) fn has_opened(&self) -> bool {
        self.lock().epoch.is_some()
    }

    pub(crate) fn has_resumed(&self) -> bool {
        self.lock().resumed == Some(true)
    }

    /// The fencing error, if the coordinator confirms that the client has a newer owner.
    pub(crate) async fn find_successor(
        &self,
        coordinator: &CoordinatorApi,
        client: &ClientName,
        this: &ShortText,
    ) -> Option<RuntimeError> {
        let epoch = match *self.lock() {
            State { epoch, unanswered: None, .. } => epoch?,
            _ => return None,
        };
        fenced_since(&coordinator.until(Instant::now() + LOOKUP_TIMEOUT), client, epoch, this).await.ok()?
    }

    pub(super) fn next_incarnation(&self) -> Incarnation {
        let mut state = self.lock();
        let fresh = Incarnation::new(Uuid::new_v4()).if_epoch(state.epoch);
        *state.unanswered.get_or_insert(fresh)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn fenced_since(
    coordinator: &CoordinatorApi,
    client: &ClientName,
    epoch: Epoch,
    this: &ShortText,
) -> Result<Option<RuntimeError>, ApiError> {
    let query = ClientQuery { prefix: Some(client.to_string()), page_size: Some(1), ..ClientQuery::default() };
    let mut items = coordinator.clients(&query).await?.items.into_iter();
    Ok(items.find(|item| item.client_name == *client && item.epoch > epoch).map(|item| RuntimeError::Fenced {
        client: item.client_name,
        this: this.to_string(),
        current_epoch: Some(item.epoch),
        owner: item.owner,
    }))
}

impl<S: TwoPhaseSink> Opening<S> {
    pub(super) async fn open_supervised(
        &self,
        ownership: &Ownership,
        client: &ClientName,
        mut request: OpenRequest,
        pending: &PendingContents,
    ) -> Result<OpenAnswer, RuntimeError> {
        request.create &= !ownership.has_opened();
        let opened = match self.open_client(client, &request).await {
            Err(RuntimeError::ClientUnknown { .. }) => {
                let proof = self.prove_first_start(client, pending).await;
                // Also sent without proof: the data in the sink may belong to a copy that has just created the client.
                request.create = proof.is_ok() && !ownership.has_opened();
                match self.open_client(client, &request).await {
                    Err(unknown @ RuntimeError::ClientUnknown { .. }) => Err(proof.err().unwrap_or(unknown)),
                    opened => opened,
                }
            }
            opened => opened,
        }?;
        let mut state = ownership.lock();
        (state.epoch, state.unanswered) = (Some(opened.epoch), None);
        state.resumed.get_or_insert(opened.last_committed.is_some());
        Ok(opened)
    }

    async fn open_client(&self, client: &ClientName, request: &OpenRequest) -> Result<OpenAnswer, RuntimeError> {
        let coordinator = self.env.limited(self.limit);
        let error = match of_client(client, coordinator.open(client, request).await) {
            Ok(opened) => return Ok(opened),
            Err(error) => error,
        };
        let is_unsupported = matches!(&error, RuntimeError::Coordinator(rejected @ ApiError::Refused(_))
            if rejected.code() == Some(Code::InvalidArgument));
        let Some(epoch) = request.incarnation.required_epoch().filter(|_| is_unsupported) else {
            return Err(self.env.name_owners(error).await);
        };
        // An unconditional open could fence a successor, so the listing only chooses the error.
        let fenced = fenced_since(&coordinator, client, epoch, &self.settings.owner).await?;
        Err(fenced.unwrap_or_else(|| RuntimeError::ReopenUnsupported { client: client.clone() }))
    }

    async fn prove_first_start(&self, client: &ClientName, pending: &PendingContents) -> Result<(), RuntimeError> {
        let unproven = |reason| RuntimeError::NotRegistered { client: client.clone(), reason };
        if *pending != PendingContents::default() {
            return Err(unproven("its pending store shows an earlier run"));
        }
        let committer = &self.env.committer;
        // In this order, a transaction that is published between the two calls is still seen.
        let mut staged = self.env.sink_call("sink.list_staged", self.limit, || committer.list_staged(client)).await?;
        let listed = self.env.sink_call("sink.list_visible", self.limit, || committer.list_visible(client)).await?;
        let mut visible = listed.ok_or_else(|| unproven("the sink cannot list its commits"))?;
        self.settings.drop_accepted([&mut visible, &mut staged]);
        if visible.is_empty() && staged.is_empty() {
            return Ok(());
        }
        let (place, this) = (self.place(), self.settings.owner.to_string());
        Err(RuntimeError::SinkAhead { client: client.clone(), place, this, visible, staged })
    }
}
