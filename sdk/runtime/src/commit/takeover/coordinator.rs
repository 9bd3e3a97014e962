//! A takeover with a coordinator. `Authority::open` sends the coordinator's `open` request, which raises the epoch.
//!
//! The *claim* is a record in the destination that names its one writer. Epochs already fence copies of the job that
//! share a coordinator, so the claim only stops those with another one. The builder's `open`, which runs the whole
//! takeover, therefore compares the destination with the last commit before it writes the claim.
//!
//! The *pending store* is the client's local log of unfinished transaction ids. It also names the coordinator's *store*
//! (its database) of the last run. The API's *store tracker* fails requests if that store was replaced or rolled back.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::{ClientName, OpenRequest, TxnId};

use super::{Authority, DynSinkBuilder, OpenContext, Opened};
use crate::{
    boxed::boxed,
    commit::{
        claims::{Foreign, WriterClaim},
        error::{Result, RuntimeError},
        formats::Records,
        rules::{ClientToOpen, interpret_client_response, newest_known_id},
        settle::{Coordinator, Owner, client_item, complete_unfinished, find_owner},
    },
    pending::PendingContents,
};

#[async_trait]
impl Authority for Coordinator {
    /// What one job has seen of the coordinator's store must not affect another that shares the HTTP client.
    fn for_session(self: Arc<Self>) -> Arc<dyn Authority> {
        Arc::new(Self::new(self.api.with_own_store_tracker(), self.is_embedded))
    }

    fn is_exclusive(&self) -> bool {
        self.is_embedded
    }

    async fn open(&self, context: &OpenContext, client: ClientToOpen) -> Result<Opened> {
        let ClientToOpen { client, slot, may_create } = client;
        let settings = &context.settings;
        let pending = context.pending.open(&client).await?;
        let contents = pending.contents();
        // A repair may follow the loss of the coordinator's store.
        if settings.repair.is_none()
            && let Some(store) = &contents.store
        {
            self.api.expect_store(store)?;
        }
        let request = OpenRequest {
            owner: Some(settings.owner.clone()),
            create: may_create,
            generation: settings.generation,
            ..context.request.clone()
        };
        let api = self.api.with_retry_limit(context.limit);
        let mut response = match &settings.opener {
            Some(opener) => {
                let proof = boxed(prove_first_start(context, &client, &contents));
                match opener.open(&api, &client, request, proof).await {
                    Ok(response) => response,
                    Err(error) => return Err(context.session.name_owners(error).await),
                }
            }
            None => interpret_client_response(&client, api.open(&client, &request).await)?,
        };
        let owner = Owner { client, slot, epoch: response.epoch, pending };
        // Saves the store's identity in the pending store, so that the next start notices a restore.
        self.note_store(&owner).await?;
        // New ids must also exceed those that a crashed run logged but never sent to the coordinator.
        let floors = newest_known_id(&response).into_iter().chain(contents.entries.into_keys()).collect();
        // The response has a limited number of unfinished transactions. This fetches the rest.
        complete_unfinished(&api, &owner.client, &mut response).await?;
        Ok(Opened {
            owner,
            unfinished: response.unfinished,
            last_committed: response.last_committed,
            newest: response.newest_txn_id,
            floors,
            abandoned: Vec::new(),
        })
    }

    fn claim_of(&self, context: &OpenContext, owner: &Owner) -> Result<Arc<WriterClaim>> {
        Ok(context.new_claim(&owner.client, owner.epoch))
    }

    async fn take_claim(&self, context: &OpenContext, claim: &WriterClaim, _: &[Records]) -> Result<Foreign> {
        let OpenContext { destination, limit, .. } = context;
        destination.retry_claims(*limit, || claim.take(*limit)).await
    }

    async fn seize_claim(&self, claim: &WriterClaim) -> Result<()> {
        claim.evict_others().await.map(drop)
    }

    async fn fence_sink(&self, context: &OpenContext, owner: &Owner) -> Result<()> {
        // Awaited only if the sink rejects the epoch for a higher one. If no successor has opened the client, that one
        // is from another authority, and the holder of the claim replaces it.
        let is_owner = async {
            let item = find_owner(&self.api, &owner.client).await?;
            Ok(item.is_some_and(|item| item.epoch == owner.epoch))
        };
        context.fence_sink(&owner.client, owner.epoch, boxed(is_owner)).await
    }

    async fn staged_leftovers(&self, context: &OpenContext, owner: &Owner) -> Result<Vec<TxnId>> {
        context.destination.list_staged(context.limit, &owner.client).await
    }

    async fn was_replaced(&self, builder: &DynSinkBuilder, client: &ClientName) -> Result<bool> {
        let Some(store) = builder.pending.open(client).await?.contents().store else { return Ok(false) };
        let api = self.api.with_own_store_tracker();
        api.expect_store(&store)?;
        // The request only makes the coordinator check the store. Any other error shows nothing about it.
        Ok(client_item(&api, client).await.is_err_and(|error| error.is_store_replaced()))
    }
}

/// Fails if the client has left any trace. A coordinator that does not know such a client has lost its state.
async fn prove_first_start(context: &OpenContext, client: &ClientName, pending: &PendingContents) -> Result<()> {
    let OpenContext { destination, settings, limit, .. } = context;
    let unproven = |reason| RuntimeError::NotRegistered { client: client.clone(), reason };
    if *pending != PendingContents::default() {
        return Err(unproven("its pending store shows an earlier run"));
    }
    // In this order, a transaction that is published between the two calls is still seen.
    let mut staged = destination.list_staged(*limit, client).await?;
    let listed = destination.list_visible(*limit, client).await?;
    let mut published = listed.ok_or_else(|| unproven("the sink cannot list its commits"))?;
    settings.drop_accepted([&mut published, &mut staged]); // Omits those that an operator has accepted.
    let foreign = Foreign { published, staged };
    if foreign.is_empty() {
        return Ok(());
    }
    Err(context.unknown_data(&context.reader(client), foreign).await)
}
