//! A client's local record of its unfinished transaction ids. After a crash, it shows which outcomes to look up.
//! The *pending store* holds one log for each client. It is not the *coordinator's store*, which is a database.
//!
//! The pending store is a hint. The coordinator lists every transaction that its sink has not acknowledged, so losing
//! the pending store loses only the ids that never reached the coordinator.
//!
//! The default [`MemoryStore`] is lost on exit. An exactly-once job survives that, because the coordinator's `open`
//! returns the unacknowledged transactions and the sink's `list_staged` finds the rest. A [`FileStore`] also remembers
//! the identity of the coordinator's store, and locks out a second process. A job with a `state_dir` uses one in the
//! subdirectory `pending`.

mod file_format;
mod file_store;
#[cfg(feature = "simulation")]
pub mod inspect;
mod memory_store;
mod synced_file;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::Arc,
};

use async_trait::async_trait;
pub use file_store::FileStore;
pub use memory_store::MemoryStore;
use ratified_protocol::{ClientName, TxnId};
use thiserror::Error;

use crate::{error::Cause, store_identity::StoreIdentity};

/// Maximum number of pending transactions per client.
pub const MAX_PENDING_ENTRIES: usize = 10_000;
/// Maximum size of a stored handle, in bytes.
pub const MAX_HANDLE_BYTES: usize = 64 * 1024;

/// Storage for the pending transactions of clients.
#[async_trait]
pub trait PendingStore: Send + Sync + 'static {
    /// Opens a client's log, creating it if necessary.
    ///
    /// # Errors
    /// See [`PendingError`].
    async fn open(&self, client: &ClientName) -> Result<Arc<dyn PendingLog>, PendingError>;
}

/// The pending transactions of one client.
#[async_trait]
pub trait PendingLog: Send + Sync + 'static {
    /// Returns the log's current contents.
    fn contents(&self) -> PendingContents;

    /// Records an id durably. Only then may the caller send the id to the coordinator or to a sink.
    ///
    /// # Errors
    /// See [`PendingError`]. Do not use the id after an error.
    async fn begin(&self, id: TxnId) -> Result<(), PendingError>;

    /// Durably records the id of an at-least-once transaction, which the coordinator never sees. The default calls
    /// [`begin`](Self::begin).
    ///
    /// # Errors
    /// The same as [`begin`](Self::begin).
    async fn begin_at_least_once(&self, id: TxnId) -> Result<(), PendingError> {
        self.begin(id).await
    }

    /// Adds the sink's handle, which locates its staged data, to a recorded id. The next `begin` makes this durable.
    ///
    /// # Errors
    /// See [`PendingError`].
    async fn attach(&self, id: TxnId, handle: Vec<u8>) -> Result<(), PendingError>;

    /// Removes the id of a finished transaction. A crash before the next `begin` may undo this.
    ///
    /// # Errors
    /// See [`PendingError`].
    async fn remove(&self, id: TxnId) -> Result<(), PendingError>;

    /// Records the identity of the coordinator's store. The next `begin` makes this durable.
    ///
    /// # Errors
    /// See [`PendingError`].
    async fn note_store(&self, store: StoreIdentity) -> Result<(), PendingError>;
}

/// The contents of a pending log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PendingContents {
    /// The most recently seen identity of the coordinator's store.
    pub store: Option<StoreIdentity>,
    /// Unfinished ids, each with the sink's handle if one was attached.
    pub entries: BTreeMap<TxnId, Option<Vec<u8>>>,
    /// Ids of at-least-once transactions. Data still staged under them is never committed.
    pub at_least_once: BTreeSet<TxnId>,
}

/// Why a pending store failed.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum PendingError {
    /// An I/O error. The record may have been written. Reopen the log before writing again.
    #[error("{}: {cause}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        cause: Cause,
    },
    /// Synced data is corrupt. Restore the file, or delete it and lose the ids that never reached the coordinator.
    #[error(
        "{} is damaged at byte {offset}: {what}; restore the file, or delete it and recover from the coordinator",
        path.display()
    )]
    Damaged {
        /// The pending file.
        path: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
        /// A description of the corruption.
        what: &'static str,
    },
    /// A newer release wrote the file.
    #[error(
        "{} has the unknown format version {version}; upgrade the job, or delete the file to roll back",
        path.display()
    )]
    UnknownVersion {
        /// The pending file.
        path: PathBuf,
        /// The version in the file's header.
        version: u8,
    },
    /// Another process on this machine has the client open. Stop it, or change the client name or the directory.
    #[error(
        "{} is held by another process: {holder}; this is {this}. Stop the other process, or use another client name",
        path.display()
    )]
    Locked {
        /// The lock file.
        path: PathBuf,
        /// Host and process id recorded in the lock file.
        holder: String,
        /// Host and id of this process.
        this: String,
    },
    /// The file belongs to a client whose name the file system treats as equal. Rename one client, or use separate
    /// directories.
    #[error(
        "{} is the file of {owner}, not of {client}: this file system treats the two names as equal; rename one of \
         them, or keep them in different directories",
        path.display()
    )]
    OtherClient {
        /// The pending file.
        path: PathBuf,
        /// The owner recorded in the header.
        owner: ClientName,
        /// The client being opened.
        client: ClientName,
    },
    /// Too many transactions are pending. Reopen the sink to resolve them.
    #[error("more than {MAX_PENDING_ENTRIES} transactions are pending; restart the job to resolve them")]
    Full,
    /// A handle exceeds [`MAX_HANDLE_BYTES`]. Store the data elsewhere and put a reference in the handle.
    #[error("a handle of {bytes} bytes exceeds the limit of {MAX_HANDLE_BYTES}; store a reference to the data in it")]
    HandleTooLarge {
        /// The handle's encoded size.
        bytes: usize,
    },
}

impl PendingContents {
    fn check_limits(&self, change: &Change) -> Result<(), PendingError> {
        match change {
            Change::Begin(_) | Change::BeginAtLeastOnce(_)
                if self.entries.len() + self.at_least_once.len() >= MAX_PENDING_ENTRIES =>
            {
                Err(PendingError::Full)
            }
            Change::Handle(_, handle) if handle.len() > MAX_HANDLE_BYTES => {
                Err(PendingError::HandleTooLarge { bytes: handle.len() })
            }
            _ => Ok(()),
        }
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Store(store) => self.store = Some(store),
            Change::Begin(id) => {
                self.entries.entry(id).or_default();
            }
            Change::Handle(id, handle) => {
                if let Some(entry) = self.entries.get_mut(&id) {
                    *entry = Some(handle);
                }
            }
            Change::BeginAtLeastOnce(id) => {
                self.at_least_once.insert(id);
            }
            Change::Remove(id) => {
                self.entries.remove(&id);
                self.at_least_once.remove(&id);
            }
        }
    }

    /// Returns the changes that rebuild these contents in an empty log. Compaction writes them to the new file.
    fn to_changes(&self) -> impl Iterator<Item = Change> {
        let store = self.store.clone().map(Change::Store);
        let begun = self.entries.iter().flat_map(|(id, handle)| {
            let handle = handle.as_ref().map(|handle| Change::Handle(*id, handle.clone()));
            std::iter::once(Change::Begin(*id)).chain(handle)
        });
        let at_least_once = self.at_least_once.iter().copied().map(Change::BeginAtLeastOnce);
        store.into_iter().chain(begun).chain(at_least_once)
    }
}

/// One update of a pending log, which is one record in its file. Each variant belongs to a method of [`PendingLog`].
#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    Store(StoreIdentity),
    Begin(TxnId),
    BeginAtLeastOnce(TxnId),
    Handle(TxnId, Vec<u8>),
    Remove(TxnId),
}
