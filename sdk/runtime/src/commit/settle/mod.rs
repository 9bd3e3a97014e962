//! Decides each transaction, and settles it (learns its outcome by its id) if the response is lost. It never guesses.
//!
//! | What decides | After a lost response | File |
//! |---|---|---|
//! | A coordinator | The request is repeated until it returns the outcome | `coordinator.rs` |
//! | A head record in the destination | The same head is written again. After the deadline, the next owner reads it | `heads.rs`, `head_log.rs` |
//! | One sink's own transaction | That sink ends the transaction, and reads its marker | `direct.rs` |
//!
//! `recover/` applies these outcomes to the transactions that a crashed process has left.

mod coordinator;
mod direct;
mod head_log;
mod heads;
mod requests;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{BeginRequest, ClientName, Epoch, Outcome, Payload, Txn, TxnId};
use tokio::time::Instant;

pub(crate) use self::{
    coordinator::Coordinator,
    direct::{direct_payload, load_ledger, missing, record_commit, settle, unrecorded},
    head_log::{FirstHead, HeadLog, Outcomes, Recorded, restored},
    heads::HeadRecords,
    requests::{
        LOOKUP_TIMEOUT, client_item, commit_without_output, complete_unfinished, find_owner, list_transactions, whole,
    },
};
use crate::{
    api::CoordinatorApi,
    backoff::RetryLimit,
    commit::{
        claims::{Fencing, WriterClaim},
        error::{Result, RuntimeError},
    },
    connector::{Slot, TxnContext},
    error::{ApiError, Cause},
    pending::PendingLog,
};

/// A client that this process has opened.
#[derive(Clone)]
pub(crate) struct Owner {
    pub(crate) client: ClientName,
    pub(crate) slot: Slot,
    pub(crate) epoch: Epoch,
    pub(crate) pending: Arc<dyn PendingLog>,
}

impl Owner {
    pub(crate) fn context(&self, id: TxnId) -> TxnContext {
        TxnContext::new(self.client.clone(), id, self.epoch).with_slot(self.slot)
    }
}

/// The part of the authority that takes a transaction from `begin` to its outcome. Every method is safe to repeat.
#[async_trait]
pub(crate) trait Decisions: Fencing {
    /// For what only a coordinator offers: engines, partitions that move between processes, and operators' requests.
    fn coordinator(&self) -> Option<&CoordinatorApi>;

    fn require_coordinator(&self) -> Result<&CoordinatorApi> {
        let none = || Cause::new("the job keeps its state in its destination, and has no coordinator");
        self.coordinator().ok_or_else(|| RuntimeError::Setup(none()))
    }

    /// Records a new id before the sink sees it, if this authority keeps undecided transactions.
    async fn begin(&self, owner: &Owner, id: TxnId, request: &BeginRequest) -> Result<()>;

    /// Extends the timeout of an open transaction. The request ends at `end`.
    async fn keep_alive(&self, end: Instant, client: &ClientName, id: TxnId, epoch: Epoch) -> Result<(), ApiError>;

    /// Decides a staged transaction. Calls `keep_staged` once the caller must no longer abort it, even after an error.
    /// `timeout` limits the calls to the destination, but not the wait for earlier commits.
    async fn commit(
        &self,
        claim: &WriterClaim,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
        keep_staged: &mut (dyn FnMut() + Send),
    ) -> Result<()>;

    /// Decides a transaction that has a position and no output. It needs no `begin`.
    async fn commit_position(
        &self,
        claim: &WriterClaim,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
    ) -> Result<()>;

    /// Records a transaction that a sink or an engine will decide.
    async fn prepare(&self, txn: &TxnContext, payload: &Payload) -> Result<()>;

    /// Records the commit of a prepared transaction. An engine passes no epoch, because any worker that has the
    /// snapshot of a completed checkpoint may commit.
    async fn commit_prepared(
        &self,
        limit: RetryLimit,
        client: &ClientName,
        id: TxnId,
        epoch: Option<Epoch>,
    ) -> Result<Txn>;

    /// Aborts a transaction. Returns its outcome, which is `Committed` if a commit came first.
    async fn abort(&self, limit: RetryLimit, txn: &TxnContext) -> Result<Outcome>;

    /// Reports that the sink has applied the outcome, so that the payload is no longer needed.
    async fn ack(&self, limit: RetryLimit, txn: &TxnContext, outcome: Outcome) -> Result<()>;

    /// Fetches the payload of a transaction that a response has listed without it.
    async fn omitted_payload(&self, limit: RetryLimit, txn: &Txn) -> Result<Option<Payload>>;

    /// The fencing error, if a successor has ended this transaction. That explains a failure of the sink's writer.
    async fn ended_by_successor(&self, claim: Option<&WriterClaim>, txn: &TxnContext) -> Option<RuntimeError>;
}
