//! A coordinator as the authority. The client repeats each request after a lost response.
//!
//! The coordinator keeps a transaction's payload until the sink has acknowledged the outcome. Its preserver keeps the
//! outcome beyond that, so a repeated commit gets the true result.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use ratified_protocol::{
    BeginRequest, ClientName, Code, CommitRequest, EndReason, Epoch, EpochRequest, Outcome, Payload, PrepareRequest,
    ShortText, Txn, TxnId,
};
use tokio::time::Instant;
use uuid::Uuid;

use super::{Decisions, LOOKUP_TIMEOUT, Owner, commit_without_output, find_owner};
use crate::{
    api::CoordinatorApi,
    backoff::RetryLimit,
    boxed::boxed,
    commit::{
        claims::{Chain, Fencing, RecordStore, WriterClaim},
        error::{Result, RuntimeError},
        formats::Records,
        rules::{interpret_abort, interpret_ack, interpret_lookup, interpret_txn_response},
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
    /// The identity of the coordinator's store, as last written to each client's pending store.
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
    pub(crate) async fn note_store(&self, owner: &Owner) -> Result<()> {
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
impl Decisions for Coordinator {
    fn coordinator(&self) -> Option<&CoordinatorApi> {
        Some(&self.api)
    }

    /// Stores the id in the pending store first, so that a restarted job can look up its outcome.
    async fn begin(&self, owner: &Owner, id: TxnId, request: &BeginRequest) -> Result<()> {
        self.note_store(owner).await?;
        owner.pending.begin(id).await?;
        interpret_txn_response(&owner.client, id, self.api.begin(&owner.client, id, request).await).map(drop)
    }

    async fn keep_alive(&self, end: Instant, client: &ClientName, id: TxnId, epoch: Epoch) -> Result<(), ApiError> {
        self.api.with_deadline(end).keep_alive(client, id, epoch).await.map(drop)
    }

    /// The request has no deadline: it is repeated until the coordinator returns the outcome. First, `confirm` checks
    /// that this process is the only writer, and that the destination has the last published commit.
    async fn commit(
        &self,
        claim: &WriterClaim,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
        keep_staged: &mut (dyn FnMut() + Send),
    ) -> Result<()> {
        boxed(Chain::new(claim, RetryLimit::Until(Instant::now() + timeout)).confirm()).await?;
        let response = self.api.commit(&txn.client, txn.txn_id, &commit_request(txn, payload), None).await;
        interpret_txn_response(&txn.client, txn.txn_id, response)?;
        // Until here an abort is safe, because the coordinator rejects it if the commit has won.
        keep_staged();
        Ok(())
    }

    async fn commit_position(&self, _: &WriterClaim, _: Duration, txn: &TxnContext, payload: &Payload) -> Result<()> {
        commit_without_output(&self.api, &txn.client, txn.txn_id, commit_request(txn, payload)).await
    }

    async fn prepare(&self, txn: &TxnContext, payload: &Payload) -> Result<()> {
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
    ) -> Result<Txn> {
        let request = CommitRequest { epoch, ..CommitRequest::default() };
        interpret_txn_response(client, id, self.api.with_retry_limit(limit).commit(client, id, &request, None).await)
    }

    async fn abort(&self, limit: RetryLimit, txn: &TxnContext) -> Result<Outcome> {
        let request = EpochRequest { epoch: Some(txn.epoch) };
        let response = self.api.with_retry_limit(limit).abort(&txn.client, txn.txn_id, &request, None).await;
        let aborted = interpret_abort(&txn.client, txn.txn_id, response)?;
        Ok(if aborted.is_some() { Outcome::Aborted } else { Outcome::Committed })
    }

    async fn ack(&self, limit: RetryLimit, txn: &TxnContext, outcome: Outcome) -> Result<()> {
        let participant = (&txn.client).into();
        interpret_ack(self.api.with_retry_limit(limit).ack(&txn.client, txn.txn_id, &participant, outcome).await)
    }

    async fn omitted_payload(&self, limit: RetryLimit, txn: &Txn) -> Result<Option<Payload>> {
        Ok(self.api.with_retry_limit(limit).get(&txn.client_name, txn.txn_id, None).await?.payload)
    }

    async fn ended_by_successor(&self, _: Option<&WriterClaim>, txn: &TxnContext) -> Option<RuntimeError> {
        let api = self.api.with_deadline(Instant::now() + LOOKUP_TIMEOUT);
        let end_reason = api.get(&txn.client, txn.txn_id, None).await.ok()?.end_reason;
        let is_fenced = end_reason == Some(EndReason::Fenced.into());
        is_fenced.then(|| RuntimeError::TxnAborted { client: txn.client.clone(), txn_id: txn.txn_id, end_reason })
    }
}

#[async_trait]
impl Fencing for Coordinator {
    fn store_id(&self) -> Uuid {
        self.api.known_store().map(|store| store.cluster_id()).unwrap_or_default()
    }

    fn check_reclaim(&self, _: &ClientName) -> Result<()> {
        Ok(())
    }

    async fn has_begun(&self, limit: RetryLimit, records: &RecordStore, id: TxnId) -> Result<bool> {
        match self.api.with_retry_limit(limit).get(&records.client, id, None).await {
            Err(error) if matches!(error.code(), Some(Code::TxnNotFound | Code::ClientNotFound)) => Ok(false),
            // Only a transaction that was begun can expire.
            Err(error) if error.code() != Some(Code::OutcomeExpired) => Err(error.into()),
            _ => Ok(true),
        }
    }

    fn sequence(&self, _: Epoch, _: u64) -> Option<(u64, u64)> {
        None
    }

    /// Head records in the destination are from before a switch, and their epochs are not the coordinator's.
    fn later_epoch(&self, _: &[Records], _: Epoch) -> Option<Epoch> {
        None
    }

    async fn successor(
        &self,
        this: &ShortText,
        _: Option<&WriterClaim>,
        client: &ClientName,
        epoch: Epoch,
    ) -> Option<RuntimeError> {
        let item = find_owner(&self.api, client).await.ok()?.filter(|item| item.epoch > epoch)?;
        let this = this.to_string();
        let current_epoch = Some(item.epoch);
        Some(RuntimeError::Fenced { client: item.client_name, this, current_epoch, owner: item.owner })
    }

    async fn look_up(&self, limit: RetryLimit, client: &ClientName, id: TxnId) -> Result<Option<Txn>> {
        interpret_lookup(client, self.api.with_retry_limit(limit).get(client, id, None).await)
    }
}
