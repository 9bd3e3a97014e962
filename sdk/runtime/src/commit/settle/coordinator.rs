//! A coordinator as the authority. The client repeats each request after a lost response.
//!
//! The coordinator keeps a transaction's payload until the sink has acknowledged the outcome. Its preserver keeps the
//! outcome beyond that, so a repeated commit gets the true result.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use ratified_protocol::{
    BeginRequest, ClientName, CommitRequest, Epoch, EpochRequest, OpenRequest, Outcome, Payload, PrepareRequest, Txn,
    TxnId,
};
use tokio::time::Instant;

use super::requests::{client_item, commit_without_output, complete_unfinished, list_transactions};
use crate::{
    api::{CoordinatorApi, TxnQuery},
    backoff::RetryLimit,
    boxed::boxed,
    commit::{
        claims::Chain,
        error::RuntimeError,
        inspect::Inspection,
        rules::{
            ClientToOpen, interpret_abort, interpret_ack, interpret_client_response, interpret_lookup,
            interpret_txn_response, newest_known_id,
        },
        takeover::{Authority, DynSinkBuilder, OpenContext, Opened, Owner, prove_first_start},
        write::Session,
    },
    connector::TxnContext,
    error::ApiError,
    store_identity::StoreIdentity,
};

#[derive(Debug)]
pub(crate) struct Coordinator {
    pub(crate) api: CoordinatorApi,
    /// It runs in this process, which holds the lock of its state directory.
    pub(crate) is_embedded: bool,
    /// The store identity that each client's pending store has.
    noted_stores: Mutex<BTreeMap<ClientName, StoreIdentity>>,
}

impl Coordinator {
    pub(crate) fn new(api: CoordinatorApi, is_embedded: bool) -> Self {
        Self { api, is_embedded, noted_stores: Mutex::default() }
    }

    fn noted_stores(&self) -> MutexGuard<'_, BTreeMap<ClientName, StoreIdentity>> {
        self.noted_stores.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Persists the identity of the coordinator's store, so that the next start notices a restore.
    async fn note_store(&self, owner: &Owner) -> Result<(), RuntimeError> {
        let Some(store) = self.api.known_store() else { return Ok(()) };
        if self.noted_stores().get(&owner.client) != Some(&store) {
            owner.pending.note_store(store.clone()).await?;
            self.noted_stores().insert(owner.client.clone(), store);
        }
        Ok(())
    }
}

fn commit_request(txn: &TxnContext, payload: &Payload) -> CommitRequest {
    CommitRequest { epoch: Some(txn.epoch), checkpoint_id: txn.checkpoint, payload: Some(payload.clone()) }
}

#[async_trait]
impl Authority for Coordinator {
    /// What one job has seen of the coordinator's store must not affect another that shares the HTTP client.
    fn for_session(self: Arc<Self>) -> Arc<dyn Authority> {
        Arc::new(Self::new(self.api.with_own_store_tracker(), self.is_embedded))
    }

    fn coordinator(&self) -> Option<&CoordinatorApi> {
        Some(&self.api)
    }

    async fn open(&self, context: &OpenContext, client: ClientToOpen) -> Result<Opened, RuntimeError> {
        let ClientToOpen { client, slot, may_create } = client;
        let settings = &context.settings;
        let pending = context.pending.open(&client).await?;
        let contents = pending.contents();
        // A repair may follow the loss of the coordinator's store.
        if let Some(store) = contents.store.as_ref().filter(|_| settings.repair.is_none()) {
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
        self.note_store(&owner).await?;
        let floors = newest_known_id(&response).into_iter().chain(contents.entries.into_keys()).collect();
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

    /// Stores the id in the pending store first, so that a restarted job can look up its outcome.
    async fn begin(&self, owner: &Owner, id: TxnId, request: &BeginRequest) -> Result<(), RuntimeError> {
        self.note_store(owner).await?;
        owner.pending.begin(id).await?;
        interpret_txn_response(&owner.client, id, self.api.begin(&owner.client, id, request).await).map(drop)
    }

    async fn keep_alive(&self, end: Instant, client: &ClientName, id: TxnId, epoch: Epoch) -> Result<(), ApiError> {
        self.api.with_deadline(end).keep_alive(client, id, epoch).await.map(drop)
    }

    /// The request has no deadline: it is repeated until the coordinator returns the outcome.
    async fn commit(
        &self,
        session: &Session,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
        keep_staged: &mut (dyn FnMut() + Send),
    ) -> Result<(), RuntimeError> {
        let claim = session.required_claim()?;
        boxed(Chain::new(session, &claim, RetryLimit::Until(Instant::now() + timeout)).confirm()).await?;
        let response = self.api.commit(&txn.client, txn.txn_id, &commit_request(txn, payload), None).await;
        interpret_txn_response(&txn.client, txn.txn_id, response)?;
        // Until here an abort is safe, because the coordinator rejects it if the commit has won.
        keep_staged();
        Ok(())
    }

    async fn commit_position(
        &self,
        _: &Session,
        _: Duration,
        txn: &TxnContext,
        payload: &Payload,
    ) -> Result<(), RuntimeError> {
        commit_without_output(&self.api, &txn.client, txn.txn_id, commit_request(txn, payload)).await
    }

    async fn prepare(&self, txn: &TxnContext, payload: &Payload) -> Result<(), RuntimeError> {
        let request = PrepareRequest {
            epoch: Some(txn.epoch),
            checkpoint_id: txn.checkpoint,
            payload: Some(payload.clone()),
            ..PrepareRequest::default()
        };
        interpret_txn_response(&txn.client, txn.txn_id, self.api.prepare(&txn.client, txn.txn_id, &request).await)
            .map(drop)
    }

    async fn commit_prepared(
        &self,
        limit: RetryLimit,
        client: &ClientName,
        id: TxnId,
        epoch: Option<Epoch>,
    ) -> Result<Txn, RuntimeError> {
        let request = CommitRequest { epoch, ..CommitRequest::default() };
        interpret_txn_response(client, id, self.api.with_retry_limit(limit).commit(client, id, &request, None).await)
    }

    async fn abort(&self, limit: RetryLimit, txn: &TxnContext) -> Result<bool, RuntimeError> {
        let request = EpochRequest { epoch: Some(txn.epoch) };
        let response = self.api.with_retry_limit(limit).abort(&txn.client, txn.txn_id, &request, None).await;
        Ok(interpret_abort(&txn.client, txn.txn_id, response)?.is_some())
    }

    async fn ack(&self, limit: RetryLimit, txn: &TxnContext, outcome: Outcome) -> Result<(), RuntimeError> {
        let participant = (&txn.client).into();
        interpret_ack(self.api.with_retry_limit(limit).ack(&txn.client, txn.txn_id, &participant, outcome).await)
    }

    async fn look_up(&self, limit: RetryLimit, client: &ClientName, id: TxnId) -> Result<Option<Txn>, RuntimeError> {
        interpret_lookup(client, self.api.with_retry_limit(limit).get(client, id, None).await)
    }

    async fn omitted_payload(&self, limit: RetryLimit, txn: &Txn) -> Result<Option<Payload>, RuntimeError> {
        Ok(self.api.with_retry_limit(limit).get(&txn.client_name, txn.txn_id, None).await?.payload)
    }

    async fn read(
        &self,
        session: &Session,
        limit: RetryLimit,
        client: &ClientName,
    ) -> Result<(Inspection, Vec<Txn>), RuntimeError> {
        let api = self.api.with_retry_limit(limit);
        let mut found = Inspection::read(&api, client, session.inspects_engine).await?;
        found.other_job = session.new_targets(&found.lineage);
        let query = TxnQuery { client: Some(client.clone()), ..TxnQuery::default() };
        let unfinished = if found.item.is_some() { list_transactions(&api, query).await? } else { Vec::new() };
        Ok((found, unfinished))
    }

    async fn was_replaced(&self, builder: &DynSinkBuilder, client: &ClientName) -> Result<bool, RuntimeError> {
        let Some(store) = builder.pending.open(client).await?.contents().store else { return Ok(false) };
        let api = self.api.with_own_store_tracker();
        api.expect_store(&store)?;
        Ok(matches!(client_item(&api, client).await, Err(ApiError::StoreChanged { .. } | ApiError::Rejected(_))))
    }
}
