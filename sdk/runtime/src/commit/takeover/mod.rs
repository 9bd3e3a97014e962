//! The authority, which grants epochs and keeps outcomes: a [`Coordinator`], or [`HeadRecords`] in the destination.
//!
//! The builder holds one of the two, and the rest of the protocol is the same for both.

mod builder;
mod context;
mod coordinator;
mod heads;
mod opener;
mod other_sink;
mod ownership;

use std::{fmt::Debug, sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{BeginRequest, ClientName, Epoch, LastCommitted, Outcome, Payload, Txn, TxnId};
use tokio::time::Instant;
use uuid::Uuid;

pub(crate) use self::{
    builder::{DynSinkBuilder, Settings},
    context::OpenContext,
    heads::{Imported, Takeover, lacks_state, other_job},
    opener::{ClientOpener, FirstStartProof, prove_first_start},
    other_sink::OtherSink,
    ownership::Ownership,
};
use crate::{
    api::CoordinatorApi,
    backoff::RetryLimit,
    commit::{
        claims::{Foreign, RecordStore, WriterClaim},
        error::RuntimeError,
        formats::Records,
        inspect::Inspection,
        rules::ClientToOpen,
        write::Session,
    },
    connector::{Slot, TxnContext},
    error::ApiError,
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

/// A client with its new epoch, and what its earlier owners left.
pub(crate) struct Opened {
    pub(crate) owner: Owner,
    pub(crate) unfinished: Vec<Txn>,
    pub(crate) last_committed: Option<LastCommitted>,
    /// The greatest id that the authority knows.
    pub(crate) newest: Option<TxnId>,
    /// New ids must be greater than these.
    pub(crate) floors: Vec<TxnId>,
    /// Staged transactions that are already known never to commit.
    pub(crate) abandoned: Vec<TxnId>,
}

/// The life of a transaction. Every method is safe to repeat.
#[async_trait]
pub(crate) trait Authority: Fencing {
    /// The instance for one `open`.
    fn for_session(self: Arc<Self>) -> Arc<dyn Authority>;

    /// For what only a coordinator offers: engines, partitions that move between processes, and operators' requests.
    fn coordinator(&self) -> Option<&CoordinatorApi>;

    /// Takes the client's next epoch, after which no earlier owner can decide a commit.
    async fn open(&self, context: &OpenContext, client: ClientToOpen) -> Result<Opened, RuntimeError>;

    /// Records a new id before the sink sees it, if this authority keeps undecided transactions.
    async fn begin(&self, owner: &Owner, id: TxnId, request: &BeginRequest) -> Result<(), RuntimeError>;

    /// Extends the timeout of an open transaction. The request ends at `end`.
    async fn keep_alive(&self, end: Instant, client: &ClientName, id: TxnId, epoch: Epoch) -> Result<(), ApiError>;

    /// Decides a staged transaction. Calls `keep_staged` once the caller must no longer abort it, even after an error.
    /// `timeout` limits the calls to the destination, but not the wait for earlier commits.
    async fn commit(
        &self,
        session: &Session,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
        keep_staged: &mut (dyn FnMut() + Send),
    ) -> Result<(), RuntimeError>;

    /// Decides a transaction that has a position and no output. It needs no `begin`.
    async fn commit_position(
        &self,
        session: &Session,
        timeout: Duration,
        txn: &TxnContext,
        payload: &Payload,
    ) -> Result<(), RuntimeError>;

    /// Records a transaction that a sink or an engine will decide.
    async fn prepare(&self, txn: &TxnContext, payload: &Payload) -> Result<(), RuntimeError>;

    /// Records the commit of a prepared transaction. An engine passes no epoch, because any worker that has the
    /// snapshot of a completed checkpoint may commit.
    async fn commit_prepared(
        &self,
        limit: RetryLimit,
        client: &ClientName,
        id: TxnId,
        epoch: Option<Epoch>,
    ) -> Result<Txn, RuntimeError>;

    /// Aborts a transaction. Returns `false` if it is already committed.
    async fn abort(&self, limit: RetryLimit, txn: &TxnContext) -> Result<bool, RuntimeError>;

    /// Reports that the sink has applied the outcome, so that the payload is no longer needed.
    async fn ack(&self, limit: RetryLimit, txn: &TxnContext, outcome: Outcome) -> Result<(), RuntimeError>;

    /// Finds a transaction by its id. `None` if no state is kept for it.
    async fn look_up(&self, limit: RetryLimit, client: &ClientName, id: TxnId) -> Result<Option<Txn>, RuntimeError>;

    /// Fetches the payload that a listing has left out.
    async fn omitted_payload(&self, limit: RetryLimit, txn: &Txn) -> Result<Option<Payload>, RuntimeError>;

    /// Reads a client's state and its unfinished transactions without opening it.
    async fn read(
        &self,
        session: &Session,
        limit: RetryLimit,
        client: &ClientName,
    ) -> Result<(Inspection, Vec<Txn>), RuntimeError>;

    /// Whether the pending store shows that the authority was restored or replaced.
    async fn was_replaced(&self, builder: &DynSinkBuilder, client: &ClientName) -> Result<bool, RuntimeError>;

    /// Whether the client's state was restored together with its output, and now ends at `last`, before a commit that
    /// this process has seen.
    fn has_gone_back(&self, _client: &ClientName, _last: TxnId) -> bool {
        false
    }
}

/// How the authority's epochs keep two copies of a job apart, together with the [claim](super::claims) in the
/// destination.
#[async_trait]
pub(crate) trait Fencing: Debug + Send + Sync {
    /// Identifies the authority in claims and commit records.
    fn store_id(&self) -> Uuid;

    /// Whether this process holds a lock that keeps other copies from using the authority.
    fn is_exclusive(&self) -> bool;

    /// `false` if no other copy can be running, as far as that shows without connecting the sink.
    async fn may_have_owner(&self, builder: &DynSinkBuilder, client: &ClientName) -> Result<bool, RuntimeError>;

    /// The claim that belongs to an opened client's epoch.
    fn claim_of(&self, context: &OpenContext, owner: &Owner) -> Result<Arc<WriterClaim>, RuntimeError>;

    /// Holds the claim, unless the destination has another writer's data, which it returns. `lists` is a recent
    /// listing.
    async fn take_claim(
        &self,
        context: &OpenContext,
        claim: &WriterClaim,
        lists: &[Records],
    ) -> Result<Foreign, RuntimeError>;

    /// Makes the claim the only one, whatever the destination holds. This is for repairs.
    async fn seize_claim(&self, session: &Session, claim: &WriterClaim) -> Result<(), RuntimeError>;

    /// Fails if a claim that has vanished may not be written again under the same epoch.
    fn check_reclaim(&self, client: &ClientName) -> Result<(), RuntimeError>;

    /// Ends the access of earlier owners to the sink, unless `open` has done that.
    async fn fence_sink(&self, context: &OpenContext, owner: &Owner) -> Result<(), RuntimeError>;

    /// Lists the staged transactions that `open` has not classified, so that recovery can look each of them up.
    async fn staged_leftovers(&self, context: &OpenContext, owner: &Owner) -> Result<Vec<TxnId>, RuntimeError>;

    /// Whether a transaction in the destination was begun under this authority.
    async fn has_begun(&self, limit: RetryLimit, records: &RecordStore, id: TxnId) -> Result<bool, RuntimeError>;

    /// The order of a commit, if its record in the destination must state that.
    fn sequence(&self, epoch: Epoch, next_checkpoint: u64) -> Option<(u64, u64)>;

    /// The epoch after `epoch` that a listing of the destination's records proves, if any.
    fn later_epoch(&self, lists: &[Records], epoch: Epoch) -> Option<Epoch>;

    /// The fencing error, if the client is confirmed to have an owner after `epoch`.
    async fn successor(&self, session: &Session, client: &ClientName, epoch: Epoch) -> Option<RuntimeError>;

    /// Like [`successor`](Self::successor), while the sink is not open.
    async fn find_successor(&self, builder: &DynSinkBuilder, client: &ClientName, epoch: Epoch)
    -> Option<RuntimeError>;

    /// The fencing error, if a successor has ended this transaction. That explains a failure of the sink's writer.
    async fn ended_by_successor(&self, session: &Session, txn: &TxnContext) -> Option<RuntimeError>;
}

impl dyn Authority {
    /// The coordinator, for a feature that cannot work without one.
    pub(crate) fn require_coordinator(&self) -> Result<&CoordinatorApi, RuntimeError> {
        let none = || crate::error::Cause::new("the job keeps its state in its destination, and has no coordinator");
        self.coordinator().ok_or_else(|| RuntimeError::Setup(none()))
    }
}
