//! [`Journal`] reads and writes a [`Client`](super::Client)'s local *pending file*, and uses it to detect that the
//! coordinator has lost commits. There is no separate journal on disk: this type only wraps that file
//! (`crate::pending`).
//!
//! The file records three things:
//!
//! * The *pending ids*: the transactions that this client has begun and not finished. Recovery looks them up.
//! * The identity of the coordinator's *store*, its database. The identity has a UUID (`cluster_id`) and a count of the
//!   coordinator's starts, so it reveals a database that was replaced, or rolled back past a start.
//! * The id of the client's last commit. It reveals the remaining case: a rollback to a disk snapshot that was taken
//!   while the coordinator was running, and so has the same identity.
//!
//! Jobs use the same format. Besides the store identity, it holds only a map from ids to optional bytes, in which
//! a job keeps a reference to its sink's staged data (the *handle*). A `Client` has no sink. It reuses those bytes,
//! which `PendingLog::attach` sets, for two unrelated purposes:
//!
//! ```text
//! key                           bytes                    meaning
//! a pending id                  none                     an ordinary unfinished transaction
//! a pending id                  RESTORED_MARKER          it was unfinished when the coordinator was restored
//! LAST_COMMIT_KEY (a fake id)   another transaction id   that transaction is the client's last commit
//! ```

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

/// The key under which the file keeps the id of the last commit. It has the form of a transaction id, because all keys
/// must, but no transaction has it.
const LAST_COMMIT_KEY: &str = "00000000-0000-7000-8000-000000000000";
/// The bytes attached to an id that was pending when the coordinator was restored. They are in the file because the
/// restore is no longer evident once the file has the new store identity and a newer commit.
const RESTORED_MARKER: &[u8] = b"restored";

pub(super) struct Journal {
    client: ClientName,
    /// The path of the pending file, for error messages.
    file: PathBuf,
    /// The open pending file.
    log: Arc<dyn PendingLog>,
    /// [`LAST_COMMIT_KEY`], parsed.
    last_commit_key: TxnId,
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
    /// Locks and reads the client's pending file in `dir`, or creates it.
    pub(super) async fn open(dir: &Path, client: &ClientName) -> Result<Self, TxnError> {
        let log = FileStore::new(dir).open(client).await?;
        Ok(Self {
            client: client.clone(),
            file: dir.join(format!("{client}.pending")),
            last_commit_key: LAST_COMMIT_KEY.parse().map_err(TxnError::setup)?,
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

    /// Returns the ids of the unfinished transactions: every key in the file except the fake one.
    pub(super) fn pending_ids(&self) -> Vec<TxnId> {
        self.log.contents().entries.into_keys().filter(|id| *id != self.last_commit_key).collect()
    }

    /// Returns whether `id` was pending when the coordinator was restored. The backup may then lack its commit.
    pub(super) fn predates_restore(&self, id: TxnId) -> bool {
        self.ids_before_restore.contains(&id)
    }

    /// Returns the id of the last commit that the file records.
    pub(super) fn recorded_commit(&self) -> Option<TxnId> {
        let entries = self.log.contents().entries;
        let id_bytes = entries.get(&self.last_commit_key)?.as_deref()?;
        TxnId::from_bytes(id_bytes.try_into().ok()?).ok()
    }

    /// Returns whether `store` is a different database than the recorded one, or `false` if either is unknown.
    fn is_other_store(&self, store: Option<&StoreIdentity>) -> bool {
        let (Some(recorded), Some(current)) = (self.recorded_store(), store) else { return false };
        recorded.cluster_id() != current.cluster_id()
    }

    /// Runs once, after the coordinator has opened the client. Compares the coordinator's state (`opened` and `store`)
    /// with the file, and then updates the file.
    ///
    /// Fails if the coordinator lacks the last commit that the file records. `accepted_losses` lists the commits whose
    /// loss the user has agreed to. The file keeps even such a commit until a newer one replaces it. After a crash
    /// before that, the loss is therefore detected again, and the program does not silently repeat work.
    pub(super) async fn resume(
        &mut self,
        opened: &OpenAnswer,
        store: Option<StoreIdentity>,
        accepted_losses: &[TxnId],
    ) -> Result<(), TxnError> {
        // 1. Another process of this client, with its own file, may have detected a lost commit. It has then left that
        //    commit's id in the coordinator's `owner` field (`release.rs`). Record the id, so that step 2 sees it too.
        if let Some(ReleaseReason::CommitsLost(id)) = ReleaseReason::from_owner(opened.previous_owner.as_deref()) {
            self.advance_last_commit(Some(id)).await?;
        }

        // 2. The coordinator has lost commits if its last one is older than the file's. Ids increase over time, and
        //    `None` is less than any id.
        let coordinator_commit = opened.last_committed.as_ref().map(|last| last.txn_id);
        let recorded_commit = self.recorded_commit();
        let has_lost_commits = coordinator_commit < recorded_commit;
        if has_lost_commits
            && let Some(recorded_commit) = recorded_commit
            && !accepted_losses.contains(&recorded_commit)
        {
            return Err(self.commits_lost(recorded_commit, opened));
        }

        // 3. After a restore, mark the pending ids: any of them may have been committed after the backup was taken. A
        //    different store also means a restore, because `open` succeeds on one only if an operator has confirmed
        //    that it was restored from the recorded store. `accepted_from` lists the sources of such confirmed
        //    restores.
        let was_restored = has_lost_commits || self.is_other_store(store.as_ref());
        if was_restored {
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
        // This also finds the ids that an earlier process has marked.
        let marked = entries.iter().filter(|(_, bytes)| bytes.as_deref() == Some(RESTORED_MARKER));
        self.ids_before_restore = marked.map(|(id, _)| *id).collect();

        // 4. Record the coordinator's state, for the next process to compare with.
        self.record_store(store).await?;
        self.advance_last_commit(coordinator_commit).await
    }

    /// Returns the error for a coordinator that has lost commits. `newest` is the newest of them: the file's last
    /// commit.
    fn commits_lost(&self, newest: TxnId, opened: &OpenAnswer) -> TxnError {
        // No operator has confirmed a restore. So the store was rolled back without `ratifyd restore`, for example to a
        // snapshot of its disk.
        if opened.accepted_from.is_empty() {
            return self.store_lost(Cause::new(format!("it lacks the commit {newest}")));
        }
        let restored = opened.last_committed.clone().map(|last| Box::new(LastCommit::new(last.txn_id, last.payload)));
        TxnError::CommitsLost { client: self.client.clone(), newest, restored, pending: self.pending_ids() }
    }

    /// Records the store and the last commit that a standby (a process that waits to take the client over) has polled,
    /// so that it too notices a lost or restored store when it takes over.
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

    /// Records `commit` if it is newer than the recorded one.
    async fn advance_last_commit(&self, commit: Option<TxnId>) -> Result<(), TxnError> {
        // `attach` ignores an unknown key, so the fake id must first be added like a transaction, with `begin`.
        if !self.log.contents().entries.contains_key(&self.last_commit_key) {
            self.log.begin(self.last_commit_key).await?;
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

    /// Overwrites the last commit in the file with `id`.
    async fn record_commit(&self, id: TxnId) -> Result<(), TxnError> {
        Ok(self.log.attach(self.last_commit_key, id.as_bytes().to_vec()).await?)
    }

    /// Removes a finished transaction from the file.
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
