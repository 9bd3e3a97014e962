//! The data directory's lock, and the file operations of a migration. Their errors name the path.

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, lchown},
    path::{Path, PathBuf},
};

use ratified_coordinator::spi::store::StoreError;
use walkdir::WalkDir;

use crate::MigrateError;

pub(crate) const LOCK: &str = "LOCK";

/// The lock that coordinators of every release hold on their data directory.
pub(crate) struct Lock(File);

impl Lock {
    /// Locks `dir` without waiting. A missing lock file is created with the directory's owner.
    pub(crate) fn acquire(dir: &Path) -> Result<Self, MigrateError> {
        let path = dir.join(LOCK);
        let is_new = !path.exists();
        let file = File::options().read(true).write(true).create(true).truncate(false).open(&path);
        let file = file.map_err(file_error("open", &path))?;
        if is_new {
            copy_owner(dir, &path)?;
        }
        match file.try_lock() {
            Ok(()) => Ok(Self(file)),
            Err(TryLockError::WouldBlock) => Err(MigrateError::InUse(dir.to_owned())),
            Err(TryLockError::Error(error)) => Err(file_error("lock", &path)(error).into()),
        }
    }
}

impl Drop for Lock {
    // Closing the file would not release the lock while a forked child shares the descriptor.
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

/// Returns a function for `map_err` that adds the failed action and its path to an I/O error.
pub(crate) fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.to_owned();
    move |source| StoreError::File { action, path, source }
}

pub(crate) fn sync(path: &Path) -> Result<(), StoreError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(file_error("sync", path))
}

/// Creates a directory and its missing parents, accessible only to their owner.
pub(crate) fn create_dir(dir: &Path) -> Result<(), StoreError> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(file_error("create", dir))
}

pub(crate) fn remove_dir(dir: &Path) -> Result<(), StoreError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result.map_err(file_error("remove", dir)),
    }
}

/// Moves `name` from one directory to another, durably.
pub(crate) fn move_entry(name: &str, from: &Path, to: &Path) -> Result<(), StoreError> {
    fs::rename(from.join(name), to.join(name)).map_err(file_error("move", &from.join(name)))?;
    sync(to)?;
    sync(from)
}

/// Copies a directory tree, following symbolic links so that the copy shares no file with the original.
pub(crate) fn copy_tree(from: &Path, to: &Path) -> Result<(), StoreError> {
    for entry in WalkDir::new(from).follow_links(true) {
        let entry = entry.map_err(|error| file_error("list", from)(error.into()))?;
        let relative_path: PathBuf = entry.path().iter().skip(from.iter().count()).collect();
        let target = to.join(relative_path);
        if entry.file_type().is_dir() {
            create_dir(&target)?;
        } else if entry.file_type().is_file() {
            fs::copy(entry.path(), &target).map_err(file_error("copy", entry.path()))?;
        } else {
            return Err(StoreError::damaged(entry.path().display().to_string(), "not a regular file"));
        }
    }
    Ok(())
}

/// Gives every file in `tree` the owner of `reference`, so that the service user can open a store that root migrated.
pub(crate) fn copy_owner(reference: &Path, tree: &Path) -> Result<(), StoreError> {
    let owner = reference.metadata().map_err(file_error("inspect", reference))?;
    for entry in WalkDir::new(tree).follow_root_links(false) {
        let entry = entry.map_err(|error| file_error("list", tree)(error.into()))?;
        match lchown(entry.path(), Some(owner.uid()), Some(owner.gid())) {
            // Only root can change a file's owner. Other users keep the files they create.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            result => result.map_err(file_error("change the owner of", entry.path()))?,
        }
    }
    Ok(())
}
