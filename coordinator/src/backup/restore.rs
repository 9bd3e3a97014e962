//! From a backup, or a copy of a data directory, to a store of its own that a coordinator can serve.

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
    check::{Finding, check},
    read::read_records,
};
use crate::{
    clock::{Clock as _, SystemClock},
    store::{EmbeddedOptions, EmbeddedStore, Store as _, StoreContents, StoreError, log},
};

/// Where the store is made; its name says to whoever finds it that it was not finished.
const UNFINISHED: &str = "unfinished-restore";
/// Who is told to have each client until a job opens it.
const OWNER: &str = "restore";

/// Why nothing was restored. The directory has no store then.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The target directory is not empty.
    #[error(
        "{} is not empty: it contains {}; nothing was changed. Restore into an empty or new directory",
        path.display(),
        found.display()
    )]
    Used {
        /// The directory that was named.
        path: PathBuf,
        /// Something in it.
        found: PathBuf,
    },
    /// The backup is unreadable or damaged, or the disk failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The chain of successive restores is too long.
    #[error(transparent)]
    Lineage(#[from] LineageFull),
    /// The records do not agree with each other.
    #[error("the backup cannot be used: {}; {}", .0.problem, .0.remedy)]
    Refused(Finding),
}

impl RestoreError {
    /// Whether this is an I/O error, as opposed to invalid data.
    pub fn is_io_error(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_io_error())
    }
}

/// What was restored.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The store that the backup is of.
    pub from: StoreId,
    /// The new store.
    pub store: Uuid,
    /// Clients that wait for an operator to accept them.
    pub clients: u64,
    /// Transactions that were OPEN, and are no longer known.
    pub dropped: u64,
}

/// Creates a store in an empty or new directory, from a backup or a copy of a data directory.
///
/// # Errors
/// See [`RestoreError`].
pub fn restore(from: &Path, data_dir: &Path) -> Result<Restored, RestoreError> {
    refuse_used(data_dir)?;
    let read = StoreContents::decode(read_records(from)?)?;
    let restoration = new_restoration(&read)?;
    let unfinished = data_dir.join(UNFINISHED);
    let made = make(read, &restoration, &unfinished);
    if made.is_err() {
        // What is left of it helps nobody, and its room may be what was missing.
        let _ = fs::remove_dir_all(&unfinished);
    }
    let restored = made?;
    EmbeddedStore::move_to_parent(&unfinished, data_dir)?;
    Ok(restored)
}

/// A restore of what was read, now.
///
/// # Errors
/// See [`LineageFull`].
pub(crate) fn new_restoration(of: &StoreContents) -> Result<Restoration, LineageFull> {
    let (now, incarnation) = (SystemClock::new().now().wall, Incarnation::new(Uuid::new_v4()));
    let owner = ShortText::try_from(OWNER.to_owned()).unwrap_or_default();
    Restoration::new(of.store.clone(), of.lineage.clone(), now, incarnation, owner)
}

/// Makes the store, and reads it back.
fn make(read: StoreContents, restoration: &Restoration, dir: &Path) -> Result<Restored, RestoreError> {
    let mut store = EmbeddedStore::open(EmbeddedOptions::new(dir))?;
    store.load(&mut |_, _| Ok(()))?;
    let cluster_id =
        store.cluster_id().ok_or_else(|| StoreError::rejected("the restore", "the new store has no cluster id"))?;
    let from = read.store.clone();
    let made = StoreId::new(cluster_id, Restoration::loads(from.max_load_count()));
    let (contents, held) = read.into_restored(restoration, made, LoadNonce::new(Uuid::new_v4()));
    write_contents(&mut store, contents, &mut |_| {})?;
    drop(store);
    match check(dir)?.findings.into_iter().next() {
        Some(finding) => Err(RestoreError::Refused(finding)),
        None => Ok(Restored { from, store: cluster_id, clients: held.clients, dropped: held.dropped }),
    }
}

fn refuse_used(dir: &Path) -> Result<(), RestoreError> {
    log::legacy::ensure_migrated(dir)?;
    let entries = match log::list_data_dir(dir) {
        Err(StoreError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    entries.into_iter().next().map_or(Ok(()), |found| Err(RestoreError::Used { path: dir.to_owned(), found }))
}
