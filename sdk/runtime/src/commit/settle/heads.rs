//! Head records in the destination as the authority. `rules.rs` describes the records, and why they are safe.
//!
//! A staged transaction has no record before its decision, because the next owner lists the staged data and aborts
//! everything but the last commit. A direct commit writes its own record. So `begin`, `prepare`, `abort` and `ack` have
//! nothing to do.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use ratified_protocol::{BeginRequest, ClientItem, ClientName, Epoch, Outcome, Payload, Txn, TxnId, TxnState};
use tokio::time::Instant;
use uuid::Uuid;

use super::head_log::{HeadLog, Outcomes, heads_in};
use crate::{
    api::CoordinatorApi,
    backoff::RetryLimit,
    commit::{
        claims::{Chain, WriterClaim},
        error::RuntimeError,
        inspect::Inspection,
        rules::{ClientToOpen, HeadCommit},
        takeover::{Authority, DynSinkBuilder, OpenContext, Opened, Owner, Takeover, other_job},
        write::Session,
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

    /// Writes the head that decides a commit. After an error, only the next owner can tell whether it is decided.
    async fn decide(
        &self,
        session: &Session,
        limit: RetryLimit,
        txn: &TxnContext,
        payload: &Payload,
    ) -> Result<(), RuntimeError> {
        let claim = session.required_claim()?;
        claim.ledger().continue_after(txn);
        let attempt = || async {
            let lists = Chain::new(session, &claim, limit).check().await?;
            claim.ledger().checked = Some(lists);
            let commit = HeadCommit { txn: txn.txn_id, payload: payload.clone() };
            HeadLog::new(session, &claim).write_head(self.token, Some(commit)).await
        };
        session.retry_claims(limit, attempt).await?;
        self.note_commit(&txn.client, txn.txn_id);
        Ok(())
    }
}

#[async_trait]
impl Authority for HeadRecords {
    fn for_session(self: Arc<Self>) -> Arc<dyn Authority> {
        self
    }

    fn coordinator(&self) -> Option<&CoordinatorApi> {
        None
    }

    async fn open(&self, context: &OpenContext, client: ClientToOpen) -> Result<Opened, RuntimeError> {
        Takeover::new(self, context).run(client.client).await
    }

    async fn begin(&self, _: &Owner, _: TxnId, _: &BeginRequest) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn keep_alive(&self, _: Instant, _: &ClientName, _: TxnId, _: Epoch) -> Result<(), ApiError> {
        Ok(())
    }

    async fn commit(
        &self,
        session: &Session,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
        keep_staged: &mut (dyn FnMut() + Send),
    ) -> Result<(), RuntimeError> {
        // The next owner finishes only the commit that the newest head names, so its predecessor must be published.
        session.status.until_fewer_than(1).await?;
        // The next owner may adopt the head even if writing it fails here.
        keep_staged();
        self.decide(session, RetryLimit::Until(Instant::now() + timeout), txn, payload).await
    }

    async fn commit_position(
        &self,
        session: &Session,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
    ) -> Result<(), RuntimeError> {
        self.commit(session, timeout, txn, payload, &mut || {}).await
    }

    async fn prepare(&self, _: &TxnContext, _: &Payload) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// A direct commit has written its own record.
    async fn commit_prepared(
        &self,
        _: RetryLimit,
        client: &ClientName,
        id: TxnId,
        _: Option<Epoch>,
    ) -> Result<Txn, RuntimeError> {
        self.note_commit(client, id);
        Ok(Txn::new(client.clone(), id, TxnState::Committing))
    }

    /// Nobody else can decide a transaction for which its owner has written no head.
    async fn abort(&self, _: RetryLimit, _: &TxnContext) -> Result<bool, RuntimeError> {
        Ok(true)
    }

    async fn ack(&self, _: RetryLimit, _: &TxnContext, _: Outcome) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Only the last commit is kept, and `open` returns that.
    async fn look_up(&self, _: RetryLimit, _: &ClientName, _: TxnId) -> Result<Option<Txn>, RuntimeError> {
        Ok(None)
    }

    async fn omitted_payload(&self, _: RetryLimit, txn: &Txn) -> Result<Option<Payload>, RuntimeError> {
        Ok(txn.payload.clone())
    }

    async fn read(
        &self,
        session: &Session,
        _: RetryLimit,
        client: &ClientName,
    ) -> Result<(Inspection, Vec<Txn>), RuntimeError> {
        let reader = WriterClaim::reader(session, client);
        let recorded = HeadLog::new(session, &reader).read(Outcomes::Observe).await?;
        let item = heads_in(&recorded.lists).epoch().map(|epoch| {
            let mut item = ClientItem::new(client.clone(), epoch);
            item.owner.clone_from(&recorded.owner);
            item
        });
        let mut found = Inspection::with(item, recorded.last.clone(), false)?;
        found.other_job = other_job(&recorded, session);
        Ok((found, recorded.unfinished(client)?))
    }

    /// Head records are restored together with the output.
    async fn was_replaced(&self, _: &DynSinkBuilder, _: &ClientName) -> Result<bool, RuntimeError> {
        Ok(false)
    }

    fn has_gone_back(&self, client: &ClientName, last: TxnId) -> bool {
        self.last_commit(client) > Some(last)
    }
}
