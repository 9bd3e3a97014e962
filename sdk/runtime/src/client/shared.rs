//! The state that a client shares with its transactions.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ratified_protocol::{ClientName, Code, Epoch, OpenAnswer, Payload, TimeoutMs, TxnId};
use tokio::runtime::Handle;

use super::{LastCommit, TxnError, journal::Journal};
use crate::{
    api::CoordinatorApi,
    commit::{OwnedTask, decide::newest_of},
    error::ApiError,
    ids::IdSource,
};

pub(super) struct Shared {
    pub(super) name: ClientName,
    pub(super) epoch: Epoch,
    pub(super) timeout: TimeoutMs,
    pub(super) journal: Journal,
    api: CoordinatorApi,
    state: Mutex<State>,
    open_ids: Mutex<BTreeSet<TxnId>>,
    tasks: Mutex<Vec<OwnedTask>>,
}

struct State {
    ids: IdSource,
    /// The unfinished transactions without a [`Lease`], each with its `started_commit`.
    dropped: BTreeMap<TxnId, Option<Payload>>,
    last_commit: Option<LastCommit>,
}

/// The sole right to act on a transaction. Dropping it leaves the transaction to `recover`.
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
        journal: Journal,
        timeout: TimeoutMs,
        opened: OpenAnswer,
    ) -> Self {
        let unfinished = journal.pending_ids().into_iter().chain(opened.unfinished.iter().map(|txn| txn.txn_id));
        let dropped: BTreeMap<_, _> = unfinished.map(|id| (id, None)).collect();
        let ids = IdSource::above(dropped.keys().copied().chain(newest_of(&opened)).chain(journal.recorded_commit()));
        let last_commit = opened.last_committed.map(|last| LastCommit::new(last.txn_id, last.payload));
        Self {
            name,
            epoch: opened.epoch,
            timeout,
            journal,
            api,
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

    /// The transactions that need keep-alives.
    pub(super) fn open_ids(&self) -> MutexGuard<'_, BTreeSet<TxnId>> {
        self.open_ids.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// For one request, whose deadline starts now.
    pub(super) fn api(&self) -> CoordinatorApi {
        self.api.with_retry_limit(self.api.call_limit())
    }

    fn lease_of(self: &Arc<Self>, id: TxnId, started_commit: Option<Payload>) -> Lease {
        Lease { client: self.clone(), id, in_doubt_commit: started_commit, is_finished: false }
    }

    pub(super) fn lease_new(self: &Arc<Self>) -> Result<Lease, TxnError> {
        Ok(self.lease_of(self.new_id()?, None))
    }

    pub(super) fn new_id(&self) -> Result<TxnId, TxnError> {
        self.state().ids.draw().map_err(TxnError::setup)
    }

    pub(super) fn lease_dropped(self: &Arc<Self>, id: TxnId) -> Result<Lease, TxnError> {
        let started_commit = self.state().dropped.remove(&id).ok_or(TxnError::NotPending { id })?;
        Ok(self.lease_of(id, started_commit))
    }

    pub(super) fn lease_all_dropped(self: &Arc<Self>) -> Vec<Lease> {
        let dropped = std::mem::take(&mut self.state().dropped);
        dropped.into_iter().map(|(id, started_commit)| self.lease_of(id, started_commit)).collect()
    }

    pub(super) fn last_commit(&self) -> Option<LastCommit> {
        self.state().last_commit.clone()
    }

    pub(super) async fn record_commit(&self, commit: LastCommit) {
        let id = commit.id();
        {
            let last = &mut self.state().last_commit;
            if last.as_ref().is_some_and(|last| last.id() >= id) {
                return;
            }
            *last = Some(commit);
        }
        // The commit has happened, so it must not be reported as failed. The next write returns the same error.
        let _ =
            self.journal.record_latest_commit(|| self.state().last_commit.as_ref().map_or(id, LastCommit::id)).await;
    }

    /// The meaning of an error for one transaction.
    pub(super) fn map_api_error(&self, id: TxnId, error: ApiError) -> TxnError {
        let error = self.journal.map_api_error(error);
        let TxnError::Coordinator(ApiError::Refused(problem)) = &error else { return error };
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
