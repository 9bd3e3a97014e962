//! [`Journal`] is a [`Client`](super::Client)'s view of its pending file (see [`crate::pending`]).
//!
//! The file holds the unfinished ids, the identity of the coordinator's store, and the id of the last commit. The last
//! two reveal a coordinator that has lost commits, for example in a restore from a backup.
//!
//! The file format has one optional byte string per id, its *handle*. A `Client` has no sink whose handle it could
//! store there, so it uses handles for [`LAST_COMMIT_ENTRY`] and [`RESTORED_MARKER`].

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use ratified_protocol::{ClientName, Code, OpenAnswer, TxnId};
use tokio::sync::Mutex;

use super::{LastCommit, TxnError, release::ReleaseReason};
use crate::{
    error::{ApiError, Cause},
    pending::{FileStore, PendingLog, PendingStore as _},
    store_identity::StoreIdentity,
};

/// A reserved id whose handle is the id of the last commit. A disk snapshot of a running coordinator has the same store
/// identity as the original, so only the missing commit reveals that it was restored.
const LAST_COMMIT_ENTRY: &str = "00000000-0000-7000-8000-000000000000";
/// The handle that marks an id as having been pending when the coordinator was restored.
const RESTORED_MARKER: &[u8] = b"restored";

pub(super) struct Journal {
    client: ClientName,
    file: PathBuf,
    log: Arc<dyn PendingLog>,
    /// [`LAST_COMMIT_ENTRY`], parsed.
    last_commit_entry: TxnId,
    /// The store identity that this process has written last. It is not written again while it stays the same.
    last_recorded_store: Mutex<Option<StoreIdentity>>,
    /// Held by the one task that is writing the last commit's id.
    commit_recording_lock: Mutex<()>,
    /// The ids that have the [`RESTORED_MARKER`].
    ids_before_restore: BTreeSet<TxnId>,
    /// The error of the first call that was fenced.
    fenced: OnceLock<TxnError>,
}

impl Journal {
    pub(super) async fn open(dir: &Path, client: &ClientName) -> Result<Self, TxnError> {
        let log = FileStore::new(dir).open(client).await?;
        Ok(Self {
            client: client.clone(),
            file: dir.join(format!("{client}.pending")),
            last_commit_entry: LAST_COMMIT_ENTRY.parse().map_err(TxnError::setup)?,
            last_recorded_store: Mutex::default(),
            commit_recording_lock: Mutex::default(),
            ids_before_restore: BTreeSet::new(),
            fenced: OnceLock::new(),
            log,
        })
    }

    /// Returns the store identity in the file, or `None` if the client has never run with this directory.
    pub(super) fn recorded_store(&self) -> Option<StoreIdentity> {
        self.log.contents().store
    }

    pub(super) fn pending_ids(&self) -> Vec<TxnId> {
        self.log.contents().entries.into_keys().filter(|id| *id != self.last_commit_entry).collect()
    }

    /// Returns whether `id` was pending when the coordinator was restored. The backup may then lack its commit.
    pub(super) fn predates_restore(&self, id: TxnId) -> bool {
        self.ids_before_restore.contains(&id)
    }

    /// Returns the id of the last commit that the file records.
    pub(super) fn recorded_commit(&self) -> Option<TxnId> {
        let handle = self.log.contents().entries.remove(&self.last_commit_entry)??;
        TxnId::from_bytes(handle.try_into().ok()?).ok()
    }

    /// Returns whether `store` has another cluster id than the recorded one. Returns `false` if either is unknown.
    fn is_other_store(&self, store: Option<&StoreIdentity>) -> bool {
        let (Some(recorded), Some(current)) = (self.recorded_store(), store) else { return false };
        recorded.cluster_id() != current.cluster_id()
    }

    /// Checks the coordinator's response to `open` against the file, and records its store and last commit.
    ///
    /// Fails if the coordinator lacks the recorded last commit, unless that id is in `accepted_losses`. Even then the
    /// file keeps the lost id until a newer commit replaces it. After a crash before that commit, the loss is therefore
    /// detected again, and the program does not silently repeat work.
    pub(super) async fn resume(
        &mut self,
        opened: &OpenAnswer,
        store: Option<StoreIdentity>,
        accepted_losses: &[TxnId],
    ) -> Result<(), TxnError> {
        // Another process may have detected a loss that this directory knows nothing about.
        if let Some(ReleaseReason::CommitsLost(id)) = ReleaseReason::from_owner(opened.previous_owner.as_deref()) {
            self.advance_last_commit(Some(id)).await?;
        }
        let coordinator_commit = opened.last_committed.as_ref().map(|last| last.txn_id);
        // Ids increase over time, and `None` is less than any id.
        let lost_commit = self.recorded_commit().filter(|recorded| coordinator_commit < Some(*recorded));
        if let Some(newest) = lost_commit.filter(|id| !accepted_losses.contains(id)) {
            return Err(self.commits_lost(newest, opened));
        }
        // `open` succeeds on another store only if an operator has accepted it as a restore of the recorded one.
        if lost_commit.is_some() || self.is_other_store(store.as_ref()) {
            for id in self.pending_ids() {
                self.log.attach(id, RESTORED_MARKER.to_vec()).await?;
            }
        } else if self.recorded_store().is_none() && !opened.accepted_from.is_empty() {
            tracing::warn!(
                client = %self.client,
                "the coordinator was once restored from a backup, and this new pending directory cannot show whether it lacks commits"
            );
        }
        let entries = self.log.contents().entries;
        let marked = entries.iter().filter(|(_, handle)| handle.as_deref() == Some(RESTORED_MARKER));
        self.ids_before_restore = marked.map(|(id, _)| *id).collect();
        self.record_store(store).await?;
        self.advance_last_commit(coordinator_commit).await
    }

    /// Returns the error for a coordinator that lacks the commit `newest`.
    fn commits_lost(&self, newest: TxnId, opened: &OpenAnswer) -> TxnError {
        // The store was rolled back without `ratifyd restore`, for example to a snapshot of its disk.
        if opened.accepted_from.is_empty() {
            return self.store_lost(Cause::new(format!("it lacks the commit {newest}")));
        }
        let restored = opened.last_committed.clone().map(|last| Box::new(LastCommit::new(last.txn_id, last.payload)));
        TxnError::CommitsLost { client: self.client.clone(), newest, restored, pending: self.pending_ids() }
    }

    /// Records the store and the last commit that a standby has polled, so that it too notices a lost or restored store
    /// when it takes over.
    pub(super) async fn record_observation(
        &self,
        store: Option<StoreIdentity>,
        commit: Option<TxnId>,
    ) -> Result<(), TxnError> {
        if self.recorded_store().is_none() {
            self.record_store(store).await?;
        }
        self.advance_last_commit(commit).await
    }

    /// Records `commit` if it is newer than the recorded one. Creates the reserved entry first if it is missing.
    async fn advance_last_commit(&self, commit: Option<TxnId>) -> Result<(), TxnError> {
        if !self.log.contents().entries.contains_key(&self.last_commit_entry) {
            self.log.begin(self.last_commit_entry).await?;
        }
        match commit {
            Some(id) if commit > self.recorded_commit() => self.record_commit(id).await,
            _ => Ok(()),
        }
    }

    async fn record_store(&self, store: Option<StoreIdentity>) -> Result<(), TxnError> {
        let mut last_recorded = self.last_recorded_store.lock().await;
        if let Some(store) = store
            && last_recorded.as_ref() != Some(&store)
        {
            self.log.note_store(store.clone()).await?;
            *last_recorded = Some(store);
        }
        Ok(())
    }

    /// Syncs a new id to disk, together with the current store identity.
    pub(super) async fn begin(&self, id: TxnId, store: Option<StoreIdentity>) -> Result<(), TxnError> {
        self.record_store(store).await?;
        Ok(self.log.begin(id).await?)
    }

    /// Records the commit that `latest` returns, unless another task is recording one.
    ///
    /// That task checks `latest` again when it has finished, so concurrent commits share one record. A record for each
    /// commit would make the file compact twice as often.
    pub(super) async fn record_latest_commit(&self, latest: impl Fn() -> TxnId) -> Result<(), TxnError> {
        while let Ok(guard) = self.commit_recording_lock.try_lock() {
            let id = latest();
            self.record_commit(id).await?;
            drop(guard);
            if latest() == id {
                break;
            }
        }
        Ok(())
    }

    async fn record_commit(&self, id: TxnId) -> Result<(), TxnError> {
        Ok(self.log.attach(self.last_commit_entry, id.as_bytes().to_vec()).await?)
    }

    pub(super) async fn remove(&self, id: TxnId) -> Result<(), TxnError> {
        Ok(self.log.remove(id).await?)
    }

    /// Translates the errors that concern the whole client: a lost store, and fencing, which is also remembered.
    pub(super) fn map_api_error(&self, error: ApiError) -> TxnError {
        match (&error, error.code()) {
            (ApiError::StoreChanged { known, met }, _) => {
                self.store_lost(Cause::new(format!("its store was {known}, and now is {met}")))
            }
            (_, Some(Code::ClientNotFound | Code::EpochUnknown | Code::StoreRestored)) => {
                self.store_lost(Cause::new(error))
            }
            // `OutcomeAborted` carries the current epoch if it was the fencing that aborted the transaction.
            (ApiError::Refused(problem), code) if code == Some(Code::Fenced) || problem.current_epoch.is_some() => {
                let owner = problem.owner.clone().unwrap_or_else(|| "of an unknown process".to_owned());
                self.fenced.get_or_init(|| TxnError::Fenced { client: self.client.clone(), owner }).clone()
            }
            _ => TxnError::Coordinator(error),
        }
    }

    /// Fails once any call has been fenced.
    pub(super) fn check_not_fenced(&self) -> Result<(), TxnError> {
        match self.fenced.get() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    fn store_lost(&self, cause: Cause) -> TxnError {
        TxnError::StoreLost { client: self.client.clone(), pending: self.pending_ids(), file: self.file.clone(), cause }
    }
}
