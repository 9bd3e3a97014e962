//! [`PendingFile`] is the local file in which a [`Client`](super::Client) remembers three things across restarts:
//!
//! * The *pending ids*: the transactions that it has begun and not finished. Recovery looks them up.
//! * The id of its last commit.
//! * The identity of the coordinator's *store*, its database.
//!
//! `loss_check.rs` compares the last two with the coordinator, to detect lost commits. `layout.rs` shows how the ids
//! are packed into the file.

mod layout;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use ratified_protocol::{ClientName, TxnId};
use tokio::sync::Mutex;

use super::TxnError;
use crate::{
    pending::{FileStore, PendingLog, PendingStore as _},
    store_identity::StoreIdentity,
};

pub(super) struct PendingFile {
    pub(super) client: ClientName,
    pub(super) path: PathBuf,
    file: Arc<dyn PendingLog>,
    last_commit_key: TxnId,
    /// The store identity that this process has written last. It is not written again while it stays the same.
    last_recorded_store: Mutex<Option<StoreIdentity>>,
    commit_recording_lock: Mutex<()>,
    ids_before_restore: BTreeSet<TxnId>,
}

impl PendingFile {
    /// Locks and reads the client's pending file in `dir`, or creates it.
    pub(super) async fn open(dir: &Path, client: &ClientName) -> Result<Self, TxnError> {
        let file = FileStore::new(dir).open(client).await?;
        Ok(Self {
            client: client.clone(),
            path: dir.join(format!("{client}.pending")),
            last_commit_key: layout::LAST_COMMIT_KEY.parse().map_err(TxnError::setup)?,
            last_recorded_store: Mutex::default(),
            commit_recording_lock: Mutex::default(),
            ids_before_restore: BTreeSet::new(),
            file,
        })
    }

    /// Syncs the id of a new transaction to disk, together with the current store identity.
    pub(super) async fn add_id(&self, id: TxnId, store: Option<StoreIdentity>) -> Result<(), TxnError> {
        self.record_store(store).await?;
        Ok(self.file.begin(id).await?)
    }

    pub(super) async fn remove_id(&self, id: TxnId) -> Result<(), TxnError> {
        Ok(self.file.remove(id).await?)
    }

    /// Returns whether `id` was pending when the coordinator was restored. The backup may then lack its commit.
    pub(super) fn predates_restore(&self, id: TxnId) -> bool {
        self.ids_before_restore.contains(&id)
    }

    /// Returns the store identity in the file, or `None` if the client has never run with this directory.
    pub(super) fn recorded_store(&self) -> Option<StoreIdentity> {
        self.file.contents().store
    }

    pub(super) async fn record_store(&self, store: Option<StoreIdentity>) -> Result<(), TxnError> {
        let mut last_recorded = self.last_recorded_store.lock().await;
        if let Some(store) = store
            && last_recorded.as_ref() != Some(&store)
        {
            self.file.note_store(store.clone()).await?;
            *last_recorded = Some(store);
        }
        Ok(())
    }

    /// Records `commit` as the last commit, if it is newer than the recorded one. Ids increase over time.
    pub(super) async fn advance_last_commit(&self, commit: Option<TxnId>) -> Result<(), TxnError> {
        self.create_last_commit_entry().await?;
        match commit {
            Some(id) if commit > self.recorded_commit() => self.overwrite_last_commit(id).await,
            _ => Ok(()),
        }
    }

    /// Records the id that `latest` returns as the last commit. Each task calls this after its commit.
    ///
    /// Concurrent commits share one write, because a write for each would make the file compact twice as often. If task
    /// B commits while task A is writing, B returns at once. A then sees that `latest` has changed, and writes B's id.
    pub(super) async fn record_latest_commit(&self, latest: impl Fn() -> TxnId) -> Result<(), TxnError> {
        while let Ok(guard) = self.commit_recording_lock.try_lock() {
            let id = latest();
            self.overwrite_last_commit(id).await?;
            drop(guard);
            if latest() == id {
                break;
            }
        }
        Ok(())
    }
}
