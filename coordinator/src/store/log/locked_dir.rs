//! Directories that are held: what is done in one is done there, whatever has its name by now. A directory may be moved away
//! and a copy of it put in its place while a coordinator serves it; what it renames and removes must not be the copy's.

use std::{
    fs::{File, TryLockError},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use rustix::fs::{AtFlags, Mode, OFlags, fstatvfs, openat, renameat, unlinkat};

use super::{
    directory::LOCK,
    files::{FILE_MODE, file_error},
};
use crate::store::StoreError;

/// A directory, open.
#[derive(Debug)]
pub(super) struct Dir {
    file: File,
    /// What it was opened as, for people.
    path: PathBuf,
}

impl Dir {
    fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, path: path.to_owned() })
    }

    /// A directory in this one.
    pub(super) fn open_dir(&self, name: &str) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let file = openat(&self.file, name, flags, Mode::empty())?.into();
        Ok(Self { file, path: self.path.join(name) })
    }

    /// What a file in it was opened as, for people.
    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Opens a file to be read and written; made when it is missing.
    pub(super) fn open_or_create(&self, name: &str) -> io::Result<File> {
        self.open_file(name, OFlags::empty())
    }

    /// Opens a file to be read.
    pub(super) fn open_to_read(&self, name: &str) -> io::Result<File> {
        Ok(openat(&self.file, name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    /// The same, emptied.
    pub(super) fn create(&self, name: &str) -> io::Result<File> {
        self.open_file(name, OFlags::TRUNC)
    }

    fn open_file(&self, name: &str, more: OFlags) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC | more;
        // A mode has 16 bits on macOS.
        Ok(openat(&self.file, name, flags, Mode::from_raw_mode(FILE_MODE as rustix::fs::RawMode))?.into())
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(renameat(&self.file, from, &self.file, to)?)
    }

    /// Removes a file, if it is there.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        match unlinkat(&self.file, name, AtFlags::empty()) {
            Err(rustix::io::Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// How much its file system still takes from whoever is not root, in bytes.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        let found = fstatvfs(&self.file)?;
        Ok(found.f_bavail.saturating_mul(found.f_frsize))
    }

    /// Makes the names in it durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

/// A data directory that this process has taken, for as long as this lives.
pub(super) struct LockedDir {
    root: Dir,
    lock: File,
}

impl Drop for LockedDir {
    // Closing is not enough: a child that was forked meanwhile, or got the descriptor, holds the same lock.
    fn drop(&mut self) {
        if let Err(e) = self.lock.unlock() {
            tracing::warn!(error = %e, "the data directory cannot be unlocked");
        }
    }
}

impl LockedDir {
    /// Takes a directory for this process.
    ///
    /// # Errors
    /// Another process has it, or its lock cannot be made.
    pub(super) fn acquire(dir: &Path) -> Result<Self, StoreError> {
        let root = Dir::open(dir).map_err(file_error("open", dir))?;
        let path = root.path_of(LOCK);
        let lock = root.open_or_create(LOCK).map_err(file_error("open", &path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { root, lock }),
            Err(TryLockError::WouldBlock) => Err(StoreError::Locked { path: dir.to_owned() }),
            Err(TryLockError::Error(e)) => Err(file_error("lock", &path)(e)),
        }
    }

    /// The directory.
    pub(super) const fn root(&self) -> &Dir {
        &self.root
    }

    /// Whether it still has the name by which its content was read.
    ///
    /// # Errors
    /// [`StoreError::Refused`] if another one has.
    pub(super) fn check_not_replaced(&self) -> Result<(), StoreError> {
        let path = &self.root.path;
        let named = std::fs::metadata(path).map_err(file_error("inspect", path))?;
        let held = self.root.file.metadata().map_err(file_error("inspect", path))?;
        if (named.dev(), named.ino()) == (held.dev(), held.ino()) {
            return Ok(());
        }
        let problem =
            format!("{} was replaced by another directory while loading; restart the coordinator", path.display());
        Err(StoreError::rejected("the load", problem))
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        process::{Command, Stdio},
    };

    use super::*;

    #[test]
    fn a_lock_ends_with_its_store_whoever_else_has_the_file_open() {
        let dir = tempfile::tempdir().unwrap();
        let held = LockedDir::acquire(dir.path()).unwrap();
        let copy = held.lock.try_clone().unwrap();
        let mut child = Command::new("cat").stdin(Stdio::piped()).stdout(copy.try_clone().unwrap()).spawn().unwrap();
        assert!(matches!(LockedDir::acquire(dir.path()), Err(StoreError::Locked { .. })));
        drop(held);
        drop(LockedDir::acquire(dir.path()).unwrap());
        assert!(child.try_wait().unwrap().is_none(), "the child lives, with the descriptor");
        drop(child.stdin.take());
        assert!(child.wait().unwrap().success());
        drop(copy);
    }

    #[test]
    fn a_directory_that_has_taken_the_name_is_told_from_the_one_that_is_held() {
        let place = tempfile::tempdir().unwrap();
        let (name, moved) = (place.path().join("data"), place.path().join("moved"));
        fs::create_dir(&name).unwrap();
        let held = LockedDir::acquire(&name).unwrap();
        assert!(held.check_not_replaced().is_ok());
        fs::rename(&name, &moved).unwrap();
        fs::create_dir(&name).unwrap();
        let refused = held.check_not_replaced().unwrap_err().to_string();
        let problem =
            format!("{} was replaced by another directory while loading; restart the coordinator", name.display());
        assert_eq!(refused, format!("the load was rejected: {problem}"));
        held.root().create("a").unwrap();
        held.root().rename("a", "b").unwrap();
        assert!(moved.join("b").exists() && fs::read_dir(&name).unwrap().next().is_none());
    }
}
