//! Data directories that nobody serves: read as they are, and put in their place.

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
    /// Visits every record in key order, without modifying the directory.
    ///
    /// # Errors
    /// [`StoreError::Locked`] if a coordinator is using it, or any error that would stop a coordinator from starting.
    pub fn read_copy(dir: &Path, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        legacy::ensure_migrated(dir)?;
        let _locked = lock_shared(dir)?;
        migration::reject_unfinished_import(dir)?;
        load::read_only(dir, visit)
    }

    /// Puts the store of a directory that nobody serves in the one above it, which has none. A crash leaves either no store
    /// there or all of it.
    ///
    /// # Errors
    /// The disk failed: what is there is no store, and has to be removed.
    pub(crate) fn move_to_parent(dir: &Path, above: &Path) -> Result<(), StoreError> {
        let move_up = |name: &str| {
            let (from, to) = (dir.join(name), above.join(name));
            fs::rename(&from, &to).map_err(file_error("rename to", &to))
        };
        move_up(LOG)?;
        move_up(MARK)?;
        files::sync_dir(above)?;
        move_up(STORE)?;
        fs::remove_dir_all(dir).map_err(file_error("remove", dir))?;
        files::sync_dir(above)
    }
}

/// Keeps coordinators out as long as the file is open. A copy may lack the lock's file, and may be on a medium that is
/// never written to.
fn lock_shared(dir: &Path) -> Result<Option<File>, StoreError> {
    let path = dir.join(LOCK);
    let file = match File::open(&path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(file_error("open", &path))?,
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(StoreError::Locked { path: dir.to_owned() }),
        Err(TryLockError::Error(e)) => Err(file_error("lock", &path)(e)),
    }
}
