//! Operations on a data directory that no coordinator is using: reading a copy, and installing a restored store.
//!
//! A store in a data directory has three parts:
//!
//! - `log/` holds the segment files of the write-ahead log.
//! - `MARK` holds the number of a batch that is known to be synced, so that recovery can detect a truncated log.
//! - `STORE` holds the store's identity. A directory without this file holds no store.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::Path,
};

use super::{
    EmbeddedStore,
    directory::{LOCK, LOG, MARK, STORE},
    files,
    files::file_error,
    legacy, load, migration,
};
use crate::store::{StoreError, Visit};

impl EmbeddedStore {
    /// Visits every record in key order, without modifying the directory. Fails if a coordinator is using it.
    pub(crate) fn read_copy(dir: &Path, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        // Reject a store that is still in the format of an earlier release.
        legacy::ensure_migrated(dir)?;
        let _lock = lock_shared(dir)?;
        migration::reject_unfinished_import(dir)?;
        load::read_only(dir, visit)
    }

    /// Moves the store in `dir` into `parent`, which must have none, and removes `dir`. The store must not be in use.
    ///
    /// `STORE` moves last, so after a crash `parent` holds either the whole store or none. After an error, the files
    /// left in `parent` must be removed before another attempt.
    pub(crate) fn move_to_parent(dir: &Path, parent: &Path) -> Result<(), StoreError> {
        let move_up = |name: &str| {
            let from = dir.join(name);
            let to = parent.join(name);
            fs::rename(&from, &to).map_err(file_error("rename to", &to))
        };
        move_up(LOG)?;
        move_up(MARK)?;
        files::sync_dir(parent)?;
        move_up(STORE)?;
        fs::remove_dir_all(dir).map_err(file_error("remove", dir))?;
        files::sync_dir(parent)
    }
}

/// Takes a shared lock, which keeps coordinators out until the returned file is closed.
///
/// Returns `None` if there is no `LOCK` file. A copy may lack it, and may be on a read-only medium, so it is not
/// created.
fn lock_shared(dir: &Path) -> Result<Option<File>, StoreError> {
    let path = dir.join(LOCK);
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(file_error("open", &path))?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(StoreError::Locked { path: dir.to_owned() }),
        Err(TryLockError::Error(error)) => Err(file_error("lock", &path)(error)),
    }
}
