//! Head records in the destination as the authority. `rules/heads.rs` describes the records, and why they are safe.
//!
//! A staged transaction has no record before its decision, because the next owner lists the staged data and aborts
//! everything but the last commit. A direct commit writes its own record. So `begin`, `prepare`, `abort` and `ack` have
//! nothing to do.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use ratified_protocol::{BeginRequest, ClientName, Epoch, Outcome, Payload, ShortText, Txn, TxnId, TxnState};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::{Decisions, HeadLog, LOOKUP_TIMEOUT, Owner, restored};
use crate::{
    api::CoordinatorApi,
    backoff::RetryLimit,
    commit::{
        claims::{Chain, Fencing, RecordStore, WriterClaim, rivals},
        error::{Result, RuntimeError},
        formats::Records,
        rules::{HeadCommit, NO_STORE, heads_in},
    },
    connector::TxnContext,
    error::ApiError,
};

/// One instance serves all attempts of a process.
#[derive(Debug)]
pub(crate) struct HeadRecords {
    /// Identifies this process in the keys of its records.
    pub(crate) token: u64,
    /// A later attempt that finds an earlier commit than these knows that the destination was restored.
    last_commits: Mutex<BTreeMap<ClientName, TxnId>>,
}

impl HeadRecords {
    pub(crate) fn new() -> Self {
        Self { token: Uuid::new_v4().as_u64_pair().1, last_commits: Mutex::default() }
    }

    pub(crate) fn note_commit(&self, client: &ClientName, id: TxnId) {
        self.last_commits.lock().unwrap_or_else(PoisonError::into_inner).insert(client.clone(), id);
    }

    pub(crate) fn last_commit(&self, client: &ClientName) -> Option<TxnId> {
        self.last_commits.lock().unwrap_or_else(PoisonError::into_inner).get(client).copied()
    }
}

#[async_trait]
impl Decisions for HeadRecords {
    fn coordinator(&self) -> Option<&CoordinatorApi> {
        None
    }

    async fn begin(&self, _: &Owner, _: TxnId, _: &BeginRequest) -> Result<()> {
        Ok(())
    }

    async fn keep_alive(&self, _: Instant, _: &ClientName, _: TxnId, _: Epoch) -> Result<(), ApiError> {
        Ok(())
    }

    /// Writes the head that decides a commit. After an error, only the next owner can tell whether it is decided.
    async fn commit(
        &self,
        claim: &WriterClaim,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
        keep_staged: &mut (dyn FnMut() + Send),
    ) -> Result<()> {
        // The next owner finishes only the commit that the newest head names, so its predecessor must be published.
        claim.destination.status.until_all_published().await?;
        // The next owner may adopt the head even if writing it fails here.
        keep_staged();
        let limit = RetryLimit::Until(Instant::now() + timeout);
        claim.ledger().set_next_checkpoint(txn);
        let attempt = || async {
            let lists = Chain::new(claim, limit).check().await?;
            claim.ledger().checked_listing = Some(lists);
            let commit = HeadCommit { txn: txn.txn_id, payload: payload.clone() };
            HeadLog { claim }.write_head(self.token, Some(commit)).await
        };
        claim.destination.retry_claims(limit, attempt).await?;
        self.note_commit(&txn.client, txn.txn_id);
        Ok(())
    }

    async fn commit_position(
        &self,
        claim: &WriterClaim,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
    ) -> Result<()> {
        self.commit(claim, timeout, txn, payload, &mut || {}).await
    }

    async fn prepare(&self, _: &TxnContext, _: &Payload) -> Result<()> {
        Ok(())
    }

    async fn commit_prepared(&self, _: RetryLimit, client: &ClientName, id: TxnId, _: Option<Epoch>) -> Result<Txn> {
        self.note_commit(client, id);
        Ok(Txn::new(client.clone(), id, TxnState::Committing))
    }

    /// Nobody else can decide a transaction for which its owner has written no head.
    async fn abort(&self, _: RetryLimit, _: &TxnContext) -> Result<Outcome> {
        Ok(Outcome::Aborted)
    }

    async fn ack(&self, _: RetryLimit, _: &TxnContext, _: Outcome) -> Result<()> {
        Ok(())
    }

    async fn omitted_payload(&self, _: RetryLimit, txn: &Txn) -> Result<Option<Payload>> {
        Ok(txn.payload.clone())
    }

    async fn ended_by_successor(&self, claim: Option<&WriterClaim>, txn: &TxnContext) -> Option<RuntimeError> {
        later_owner(claim?, txn.epoch).await
    }
}

#[async_trait]
impl Fencing for HeadRecords {
    fn store_id(&self) -> Uuid {
        NO_STORE
    }

    /// A claim is valid only if it was taken together with its epoch.
    fn check_reclaim(&self, client: &ClientName) -> Result<()> {
        Err(restored(client))
    }

    /// Only a commit record can show that a coordinator has begun a transaction.
    async fn has_begun(&self, _: RetryLimit, records: &RecordStore, id: TxnId) -> Result<bool> {
        Ok(records.commit(id).await?.is_none_or(|value| value.store == NO_STORE))
    }

    /// A direct commit writes no head, so its record must say where it stands among the heads.
    fn sequence(&self, epoch: Epoch, next_checkpoint: u64) -> Option<(u64, u64)> {
        Some((epoch.as_u64(), next_checkpoint))
    }

    fn later_epoch(&self, lists: &[Records], epoch: Epoch) -> Option<Epoch> {
        heads_in(lists).epoch().filter(|newest| *newest > epoch)
    }

    async fn successor(
        &self,
        _: &ShortText,
        claim: Option<&WriterClaim>,
        _: &ClientName,
        epoch: Epoch,
    ) -> Option<RuntimeError> {
        later_owner(claim?, epoch).await
    }

    /// Only the last commit is kept, and `open` returns that.
    async fn look_up(&self, _: RetryLimit, _: &ClientName, _: TxnId) -> Result<Option<Txn>> {
        Ok(None)
    }
}

/// Every listing of the records shows whether there is a later epoch.
async fn later_owner(claim: &WriterClaim, epoch: Epoch) -> Option<RuntimeError> {
    let lists = timeout(LOOKUP_TIMEOUT, claim.records.list()).await.ok()?.ok()?;
    if heads_in(&lists).supersede(epoch) { Some(rivals::fenced(claim, &lists).await) } else { None }
}
