//! How a client's unfinished (*pending*) ids and its last commit are packed into its [`PendingFile`].
//!
//! The file's format (`crate::pending`) offers only a map from transaction ids to optional bytes. `file.begin(key)`
//! adds a key, and `file.attach(key, bytes)` sets its bytes. A client keeps three kinds of entries in that map:
//!
//! ```text
//! key                           bytes               meaning
//! a pending id                  none                an ordinary unfinished transaction
//! a pending id                  RESTORED_MARKER     it was unfinished when the coordinator was restored from a backup
//! LAST_COMMIT_KEY (a fake id)   a transaction id    that transaction is the client's last commit
//! ```

use ratified_protocol::TxnId;

use super::PendingFile;
use crate::client::TxnError;

/// The key of the last commit. It has the form of a transaction id, because all keys must, but no transaction has it.
pub(super) const LAST_COMMIT_KEY: &str = "00000000-0000-7000-8000-000000000000";
/// The bytes of an id that was pending when the coordinator was restored. Only the first process after a restore is
/// sure to detect it, because that process updates the file. The marker passes the fact on to later processes.
const RESTORED_MARKER: &[u8] = b"restored";

impl PendingFile {
    pub(in crate::client) fn pending_ids(&self) -> Vec<TxnId> {
        self.file.contents().entries.into_keys().filter(|id| *id != self.last_commit_key).collect()
    }

    pub(in crate::client) async fn mark_pending_ids_as_restored(&self) -> Result<(), TxnError> {
        for id in self.pending_ids() {
            self.file.attach(id, RESTORED_MARKER.to_vec()).await?;
        }
        Ok(())
    }

    /// Reads which ids have the [`RESTORED_MARKER`], whether this process or an earlier one has attached it.
    pub(in crate::client) fn load_ids_before_restore(&mut self) {
        let entries = self.file.contents().entries;
        let marked = entries.iter().filter(|(_, bytes)| bytes.as_deref() == Some(RESTORED_MARKER));
        self.ids_before_restore = marked.map(|(id, _)| *id).collect();
    }

    pub(in crate::client) fn recorded_commit(&self) -> Option<TxnId> {
        let entries = self.file.contents().entries;
        let id_bytes = entries.get(&self.last_commit_key)?.as_deref()?;
        TxnId::from_bytes(id_bytes.try_into().ok()?).ok()
    }

    /// Adds the key of the last commit if it is missing. `attach` would ignore an unknown key.
    pub(super) async fn create_last_commit_entry(&self) -> Result<(), TxnError> {
        if !self.file.contents().entries.contains_key(&self.last_commit_key) {
            self.file.begin(self.last_commit_key).await?;
        }
        Ok(())
    }

    pub(super) async fn overwrite_last_commit(&self, id: TxnId) -> Result<(), TxnError> {
        Ok(self.file.attach(self.last_commit_key, id.as_bytes().to_vec()).await?)
    }
}
