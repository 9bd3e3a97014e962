//! What a client keeps in its pending file: its ids, the coordinator's store, and the id of its last commit.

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

/// The handle of this entry is the id of the last commit. A snapshot of a running coordinator has the same store identity as
/// the original, so only that id reveals its restore.
const LAST_COMMIT_ENTRY: &str = "00000000-0000-7000-8000-000000000000";
/// The handle of an id that was pending during a restore.
const RESTORED: &[u8] = b"restored";

pub(super) struct Journal {
    client: ClientName,
    file: PathBuf,
    log: Arc<dyn PendingLog>,
    last_commit_entry: TxnId,
    last_recorded_store: Mutex<Option<StoreIdentity>>,
    commit_recording_lock: Mutex<()>,
    restored: BTreeSet<TxnId>,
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
            restored: BTreeSet::new(),
            fenced: OnceLock::new(),
            log,
        })
    }

    /// `None` if the client has never run.
    pub(super) fn recorded_store(&self) -> Option<StoreIdentity> {
        self.log.contents().store
    }

    pub(super) fn pending_ids(&self) -> Vec<TxnId> {
        self.log.contents().entries.into_keys().filter(|id| *id != self.last_commit_entry).collect()
    }

    /// Whether the restored store may lack a commit of this id.
    pub(super) fn predates_restore(&self, id: TxnId) -> bool {
        self.restored.contains(&id)
    }

    /// The id of the last commit that this directory knows.
    pub(super) fn recorded_commit(&self) -> Option<TxnId> {
        let handle = self.log.contents().entries.remove(&self.last_commit_entry)??;
        TxnId::from_bytes(handle.try_into().ok()?).ok()
    }

    fn is_other_store(&self, store: Option<&StoreIdentity>) -> bool {
        self.recorded_store().zip(store).is_some_and(|(earlier, now)| earlier.cluster_id() != now.cluster_id())
    }

    /// Checks the coordinator's response to `open` against the earlier runs, and records this one.
    ///
    /// An accepted gap stays in the file until a newer commit closes it, so a crash before that commit repeats no work.
    pub(super) async fn resume(
        &mut self,
        opened: &OpenAnswer,
        store: Option<StoreIdentity>,
        accepted_losses: &[TxnId],
    ) -> Result<(), TxnError> {
        if let Some(ReleaseReason::CommitsLost(id)) = ReleaseReason::from_owner(opened.previous_owner.as_deref()) {
            self.advance_to(Some(id)).await?;
        }
        let found = opened.last_committed.as_ref().map(|last| last.txn_id);
        let lost = self.recorded_commit().filter(|noted| found < Some(*noted));
        if let Some(newest) = lost.filter(|id| !accepted_losses.contains(id)) {
            return Err(self.commits_lost(newest, opened));
        }
        // The request succeeds on another store only if an operator has accepted its restore.
        if lost.is_some() || self.is_other_store(store.as_ref()) {
            for id in self.pending_ids() {
                self.log.attach(id, RESTORED.to_vec()).await?;
            }
        } else if self.recorded_store().is_none() && !opened.accepted_from.is_empty() {
            tracing::warn!(
                client = %self.client,
                "the coordinator was once restored from a backup, and this new pending directory cannot show whether it lacks commits"
            );
        }
        let entries = self.log.contents().entries;
        let marked = entries.iter().filter(|(_, handle)| handle.as_deref() == Some(RESTORED));
        self.restored = marked.map(|(id, _)| *id).collect();
        self.record_store(store).await?;
        self.advance_to(found).await
    }

    fn commits_lost(&self, newest: TxnId, opened: &OpenAnswer) -> TxnError {
        // The store has gone back without `ratifyd restore`, for example to a snapshot of its disk.
        if opened.accepted_from.is_empty() {
            return self.store_lost(Cause::new(format!("it lacks the commit {newest}")));
        }
        let restored = opened.last_committed.clone().map(|last| Box::new(LastCommit::new(last.txn_id, last.payload)));
        TxnError::CommitsLost { client: self.client.clone(), newest, restored, pending: self.pending_ids() }
    }

    /// Records what a waiting copy has read, so that it too notices a lost or restored store when it takes over.
    pub(super) async fn record_observation(
        &self,
        store: Option<StoreIdentity>,
        commit: Option<TxnId>,
    ) -> Result<(), TxnError> {
        if self.recorded_store().is_none() {
            self.record_store(store).await?;
        }
        self.advance_to(commit).await
    }

    async fn advance_to(&self, commit: Option<TxnId>) -> Result<(), TxnError> {
        if !self.log.contents().entries.contains_key(&self.last_commit_entry) {
            self.log.begin(self.last_commit_entry).await?;
        }
        match commit {
            Some(id) if commit > self.recorded_commit() => self.record_commit(id).await,
            _ => Ok(()),
        }
    }

    async fn record_store(&self, store: Option<StoreIdentity>) -> Result<(), TxnError> {
        let mut noted = self.last_recorded_store.lock().await;
        if let Some(store) = store.filter(|store| noted.as_ref() != Some(store)) {
            self.log.note_store(store.clone()).await?;
            *noted = Some(store);
        }
        Ok(())
    }

    pub(super) async fn begin(&self, id: TxnId, store: Option<StoreIdentity>) -> Result<(), TxnError> {
        self.record_store(store).await?;
        Ok(self.log.begin(id).await?)
    }

    /// Notes the `latest` commit, unless another task is doing so. One entry per commit would make the file compact twice as often.
    pub(super) async fn record_latest_commit(&self, latest: impl Fn() -> TxnId) -> Result<(), TxnError> {
        while let Ok(turn) = self.commit_recording_lock.try_lock() {
            let id = latest();
            self.record_commit(id).await?;
            drop(turn);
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

    /// The meaning of an error for the client as a whole.
    pub(super) fn map_api_error(&self, error: ApiError) -> TxnError {
        match (&error, error.code()) {
            (ApiError::StoreChanged { known, met }, _) => {
                self.store_lost(Cause::new(format!("its store was {known}, and now is {met}")))
            }
            (_, Some(Code::ClientNotFound | Code::EpochUnknown | Code::StoreRestored)) => {
                self.store_lost(Cause::new(error))
            }
            (ApiError::Refused(problem), code) if code == Some(Code::Fenced) || problem.current_epoch.is_some() => {
                let owner = problem.owner.clone().unwrap_or_else(|| "of an unknown process".to_owned());
                self.fenced.get_or_init(|| TxnError::Fenced { client: self.client.clone(), owner }).clone()
            }
            _ => TxnError::Coordinator(error),
        }
    }

    /// Fails once any call has been fenced.
    pub(super) fn check_not_fenced(&self) -> Result<(), TxnError> {
        self.fenced.get().cloned().map_or(Ok(()), Err)
    }

    fn store_lost(&self, cause: Cause) -> TxnError {
        TxnError::StoreLost { client: self.client.clone(), pending: self.pending_ids(), file: self.file.clone(), cause }
    }
}
