//! Creates a new store from a backup or a copy of a data directory. This implements `ratifyd restore`.
//!
//! 1. Check that the target directory is empty, and read the whole backup.
//! 2. Write the records to a staging directory, with the changes that the [parent module](super) lists.
//! 3. Read the new store back and check it.
//! 4. Move its files into the target directory.
//!
//! The original store may have continued after the backup. The new one therefore gets its own UUID (`cluster_id`). It
//! also fences every client (a named writer of transactions), and keeps each one read-only until an operator accepts
//! the possible loss.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use ratified_core::{LineageFull, Restoration};
use ratified_protocol::{Incarnation, LoadNonce, ShortText, StoreId};
use thiserror::Error;
use uuid::Uuid;

use super::{
    bulk_write::write_contents,
    check::{Finding, check_store},
    read::read_records,
};
use crate::{
    clock::{Clock as _, SystemClock},
    store::{EmbeddedOptions, EmbeddedStore, Store as _, StoreContents, StoreError, log},
};

/// The subdirectory in which the store is built. After a crash, its name shows that the restore did not finish.
const STAGING_DIR: &str = "unfinished-restore";
/// The name that is reported as the owner of every restored client, until a job opens that client.
const PLACEHOLDER_OWNER: &str = "restore";

/// Why a restore failed. A failed restore creates no store in the target directory.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The target directory is not empty.
    #[error(
        "{} is not empty: it contains {}; nothing was changed. Restore into an empty or new directory",
        path.display(),
        found.display()
    )]
    NotEmpty {
        /// The target directory.
        path: PathBuf,
        /// One of the directory's entries.
        found: PathBuf,
    },
    /// The backup is unreadable or damaged, or the disk failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The chain of successive restores is too long.
    #[error(transparent)]
    Lineage(#[from] LineageFull),
    /// The backup was rejected because its records are inconsistent.
    #[error("the backup cannot be used: {}; {}", .0.problem, .0.remedy)]
    Inconsistent(Finding),
}

impl RestoreError {
    /// Returns whether this is an I/O error, as opposed to invalid data.
    pub fn is_io_error(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_io_error())
    }
}

/// The result of [`restore`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The id of the store that was backed up.
    pub from: StoreId,
    /// The UUID of the new store.
    pub store: Uuid,
    /// The number of clients that are blocked until an operator accepts them.
    pub clients: u64,
    /// The number of OPEN transactions that were dropped.
    pub dropped: u64,
}

/// Creates a store in an empty or new directory, from a backup or a copy of a data directory.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(from: &Path, data_dir: &Path) -> Result<Restored, RestoreError> {
    require_empty_dir(data_dir)?;
    let backup = StoreContents::decode(read_records(from)?)?;
    let restoration = new_restoration(&backup)?;
    let staging_dir = data_dir.join(STAGING_DIR);
    let result = build_store(backup, &restoration, &staging_dir);
    if result.is_err() {
        // A partial store is useless, and the cause of the failure may be a full disk.
        let _ = fs::remove_dir_all(&staging_dir);
    }
    let restored = result?;
    EmbeddedStore::move_to_parent(&staging_dir, data_dir)?;
    Ok(restored)
}

/// Prepares the changes that restoring `backup` at the current time makes to its records.
pub(crate) fn new_restoration(backup: &StoreContents) -> Result<Restoration, LineageFull> {
    let now = SystemClock::new().now().wall;
    // An incarnation identifies the `open` call of a client's owner. A new one fences all previous owners.
    let incarnation = Incarnation::new(Uuid::new_v4());
    let owner = ShortText::try_from(PLACEHOLDER_OWNER.to_owned()).unwrap_or_default();
    Restoration::new(backup.store.clone(), backup.lineage.clone(), now, incarnation, owner)
}

/// Writes the restored records to a new store in `dir`, then reads that store back and checks it.
fn build_store(backup: StoreContents, restoration: &Restoration, dir: &Path) -> Result<Restored, RestoreError> {
    let mut store = EmbeddedStore::open(EmbeddedOptions::new(dir))?;
    // `load` creates the empty store and opens it for writing. There are no records to visit.
    store.load(&mut |_, _| Ok(()))?;
    let cluster_id =
        store.cluster_id().ok_or_else(|| StoreError::rejected("the restore", "the new store has no cluster id"))?;
    let from = backup.store.clone();
    // An id is a UUID and a *load count*, the number of starts. `next_load_count` skips every count that the original
    // can have reached. The random nonce distinguishes this start from any other with the same count.
    let new_id = StoreId::new(cluster_id, Restoration::next_load_count(from.max_load_count()));
    let (contents, counts) = backup.into_restored(restoration, new_id, LoadNonce::new(Uuid::new_v4()));
    write_contents(&mut store, contents, &mut |_| {})?;
    drop(store);
    match check_store(dir)?.findings.into_iter().next() {
        Some(finding) => Err(RestoreError::Inconsistent(finding)),
        None => Ok(Restored { from, store: cluster_id, clients: counts.clients, dropped: counts.dropped }),
    }
}

fn require_empty_dir(dir: &Path) -> Result<(), RestoreError> {
    // A directory that holds a store in the legacy format gets an error of its own.
    log::legacy::ensure_migrated(dir)?;
    let entries = match log::list_data_dir(dir) {
        Err(StoreError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    match entries.into_iter().next() {
        Some(found) => Err(RestoreError::NotEmpty { path: dir.to_owned(), found }),
        None => Ok(()),
    }
}
