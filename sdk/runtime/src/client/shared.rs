//! The state that a [`Client`](super::Client) shares with its clones, its transactions and its background tasks.
//!
//! Each unfinished transaction is either held through one [`Lease`], or is in the `dropped` map. Dropping a lease moves
//! its transaction to the map, and recovery takes it out again. So two tasks never act on the same transaction.
//!
//! *Dropped* thus means that no task holds the transaction, not that it was aborted.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

use ratified_protocol::{ClientName, Code, Epoch, OpenResponse, Payload, TimeoutMs, TxnId};
use tokio::runtime::Handle;

use super::{LastCommit, TxnError, fatal_errors, pending_file::PendingFile};
use crate::{
    api::CoordinatorApi,
    commit::{OwnedTask, rules::newest_known_id},
    error::ApiError,
    ids::IdSource,
};

pub(super) struct Shared {
    pub(super) name: ClientName,
    /// The epoch that `open` has granted. The coordinator rejects it once another process opens the client.
    pub(super) epoch: Epoch,
    pub(super) timeout: TimeoutMs,
    pub(super) pending_file: PendingFile,
    api: CoordinatorApi,
    /// The error of the first call that was fenced.
    fenced: OnceLock<TxnError>,
    state: Mutex<State>,
    open_ids: Mutex<BTreeSet<TxnId>>,
    /// The keep-alive and heartbeat tasks, which are cancelled on drop.
    tasks: Mutex<Vec<OwnedTask>>,
}

struct State {
    ids: IdSource,
    /// The unfinished transactions without a [`Lease`], each with the `in_doubt_commit` of its last lease.
    dropped: BTreeMap<TxnId, Option<Payload>>,
    last_commit: Option<LastCommit>,
}

/// The exclusive right to act on a transaction, within this process and without a timeout. Dropping it before
/// `mark_finished` leaves the transaction to `recover`.
pub(super) struct Lease {
    pub(super) client: Arc<Shared>,
    pub(super) id: TxnId,
    /// The payload of a commit that may have been sent, and whose outcome is not known.
    pub(super) in_doubt_commit: Option<Payload>,
    is_finished: bool,
}

impl Shared {
    pub(super) fn new(
        name: ClientName,
        api: CoordinatorApi,
        pending_file: PendingFile,
        timeout: TimeoutMs,
        opened: OpenResponse,
    ) -> Self {
        // Every transaction that an earlier process has left starts as dropped, so that `recover` returns it.
        let unfinished = pending_file.pending_ids().into_iter().chain(opened.unfinished.iter().map(|txn| txn.txn_id));
        let dropped: BTreeMap<_, _> = unfinished.map(|id| (id, None)).collect();
        // New ids must exceed every earlier one, even if the clock has gone back or the coordinator has lost commits.
        let ids = IdSource::above(
            dropped.keys().copied().chain(newest_known_id(&opened)).chain(pending_file.recorded_commit()),
        );
        let last_commit = opened.last_committed.map(|last| LastCommit::new(last.txn_id, last.payload));
        Self {
            name,
            epoch: opened.epoch,
            timeout,
            pending_file,
            api,
            fenced: OnceLock::new(),
            state: Mutex::new(State { ids, dropped, last_commit }),
            open_ids: Mutex::default(),
            tasks: Mutex::default(),
        }
    }

    /// Runs a task for as long as the client exists.
    pub(super) fn spawn_on(&self, runtime: &Handle, work: impl Future<Output = ()> + Send + 'static) {
        let _context = runtime.enter();
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner).push(OwnedTask::spawn(work));
    }

    /// Locks the set of open transactions, which need keep-alives.
    pub(super) fn open_ids(&self) -> MutexGuard<'_, BTreeSet<TxnId>> {
        self.open_ids.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the API for one call, whose deadline starts now. The deadline also bounds a commit, an abort or an
    /// acknowledgement, which `CoordinatorApi` would otherwise retry indefinitely.
    pub(super) fn api(&self) -> CoordinatorApi {
        self.api.with_retry_limit(self.api.call_limit())
    }

    fn lease_of(self: &Arc<Self>, id: TxnId, in_doubt_commit: Option<Payload>) -> Lease {
        Lease { client: self.clone(), id, in_doubt_commit, is_finished: false }
    }

    pub(super) fn lease_new(self: &Arc<Self>) -> Result<Lease, TxnError> {
        Ok(self.lease_of(self.new_id()?, None))
    }

    pub(super) fn new_id(&self) -> Result<TxnId, TxnError> {
        self.state().ids.draw().map_err(TxnError::setup)
    }

    /// Takes the lease of a dropped transaction. Fails if the id is finished, unknown or leased.
    pub(super) fn lease_dropped(self: &Arc<Self>, id: TxnId) -> Result<Lease, TxnError> {
        let in_doubt_commit = self.state().dropped.remove(&id).ok_or(TxnError::NotPending { id })?;
        Ok(self.lease_of(id, in_doubt_commit))
    }

    pub(super) fn lease_all_dropped(self: &Arc<Self>) -> Vec<Lease> {
        let dropped = std::mem::take(&mut self.state().dropped);
        dropped.into_iter().map(|(id, in_doubt_commit)| self.lease_of(id, in_doubt_commit)).collect()
    }

    pub(super) fn last_commit(&self) -> Option<LastCommit> {
        self.state().last_commit.clone()
    }

    /// Records `commit` as the last one, in memory and in the pending file, unless a newer one is known.
    pub(super) async fn record_commit(&self, commit: LastCommit) {
        let id = commit.id();
        {
            let last = &mut self.state().last_commit;
            if last.as_ref().is_some_and(|last| last.id() >= id) {
                return;
            }
            *last = Some(commit);
        }
        let latest_id = || self.state().last_commit.as_ref().map_or(id, LastCommit::id);
        // The commit has happened, so a failure to write the file must not be reported as a failed commit. The error is
        // not lost: the file keeps it, and returns it from the next write.
        let _ = self.pending_file.record_latest_commit(latest_id).await;
    }

    /// Translates the errors that concern the whole client: a lost store, and fencing, which is also remembered.
    pub(super) fn map_fatal_error(&self, error: ApiError) -> TxnError {
        match fatal_errors::map_fatal_error(&self.pending_file, error) {
            fenced @ TxnError::Fenced { .. } => self.fenced.get_or_init(|| fenced).clone(),
            other => other,
        }
    }

    pub(super) fn check_not_fenced(&self) -> Result<(), TxnError> {
        match self.fenced.get() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    pub(super) fn map_api_error(&self, id: TxnId, error: ApiError) -> TxnError {
        let error = self.map_fatal_error(error);
        let TxnError::Coordinator(ApiError::Rejected(problem)) = &error else { return error };
        match problem.code.known() {
            Some(Code::OutcomeAborted) => {
                TxnError::Aborted { id, reason: problem.txn.as_ref().and_then(|txn| txn.end_reason.as_ref()?.known()) }
            }
            Some(Code::OutcomeCommitted) => TxnError::Committed { id },
            Some(Code::OutcomeExpired) => TxnError::OutcomeLost { id },
            _ => error,
        }
    }
}

impl Lease {
    pub(super) fn map_api_error(&self, error: ApiError) -> TxnError {
        self.client.map_api_error(self.id, error)
    }

    pub(super) fn mark_finished(mut self) {
        self.is_finished = true;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if !self.is_finished {
            self.client.state().dropped.insert(self.id, self.in_doubt_commit.take());
        }
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.id, self.client.name)
    }
}
