//! The lock on a data directory, and file operations relative to an open directory.
//!
//! An operator may move the data directory away and put a copy in its place while a coordinator is running. The
//! coordinator must not rename or delete files in that copy. It therefore uses directory descriptors instead of paths.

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

/// The `tracing` target. It is fixed instead of following the module path, because operators filter the log by it.
const LOG_TARGET: &str = "ratified_coordinator::store::log::held";

/// An open directory. Its operations stay in this directory even if it is renamed.
#[derive(Debug)]
pub(super) struct Dir {
    file: File,
    /// The path by which the directory was opened.
    path: PathBuf,
}

impl Dir {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { file: File::open(path)?, path: path.to_owned() })
    }

    pub(super) fn open_dir(&self, name: &str) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let file = openat(&self.file, name, flags, Mode::empty())?.into();
        Ok(Self { file, path: self.path.join(name) })
    }

    /// Returns the path of a file in this directory, for messages.
    pub(super) fn path_of(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    pub(super) fn open_or_create(&self, name: &str) -> io::Result<File> {
        self.open_file(name, OFlags::empty())
    }

    pub(super) fn open_to_read(&self, name: &str) -> io::Result<File> {
        Ok(openat(&self.file, name, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?.into())
    }

    /// Creates or truncates a file, and opens it for reading and writing.
    pub(super) fn create(&self, name: &str) -> io::Result<File> {
        self.open_file(name, OFlags::TRUNC)
    }

    fn open_file(&self, name: &str, extra_flags: OFlags) -> io::Result<File> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC | extra_flags;
        // The cast is needed on macOS, where a mode has 16 bits.
        Ok(openat(&self.file, name, flags, Mode::from_raw_mode(FILE_MODE as rustix::fs::RawMode))?.into())
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(renameat(&self.file, from, &self.file, to)?)
    }

    /// Removes a file. A missing file is not an error.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        match unlinkat(&self.file, name, AtFlags::empty()) {
            Err(rustix::io::Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// Returns the file system's free space that is available to unprivileged users.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        let stats = fstatvfs(&self.file)?;
        Ok(stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    /// Makes the creation, renaming and deletion of files in this directory durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

/// A data directory that this process has locked exclusively. Dropping it releases the lock.
pub(super) struct LockedDir {
    root: Dir,
    lock: File,
}

impl Drop for LockedDir {
    // Closing the file is not enough: a child process that has a copy of the descriptor would keep the lock.
    fn drop(&mut self) {
        if let Err(error) = self.lock.unlock() {
            tracing::warn!(target: LOG_TARGET, %error, "the data directory cannot be unlocked");
        }
    }
}

impl LockedDir {
    /// Locks a directory without waiting. Fails with `StoreError::Locked` if another process holds the lock.
    pub(super) fn acquire(dir: &Path) -> Result<Self, StoreError> {
        let root = Dir::open(dir).map_err(file_error("open", dir))?;
        let path = root.path_of(LOCK);
        let lock = root.open_or_create(LOCK).map_err(file_error("open", &path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { root, lock }),
            Err(TryLockError::WouldBlock) => Err(StoreError::Locked { path: dir.to_owned() }),
            Err(TryLockError::Error(error)) => Err(file_error("lock", &path)(error)),
        }
    }

    pub(super) const fn root(&self) -> &Dir {
        &self.root
    }

    /// Checks that the path still leads to the locked directory. Recovery reads files by path, so it could otherwise
    /// have read another directory than the one that it writes to.
    pub(super) fn check_not_replaced(&self) -> Result<(), StoreError> {
        let path = &self.root.path;
        let at_path = std::fs::metadata(path).map_err(file_error("inspect", path))?;
        let locked = self.root.file.metadata().map_err(file_error("inspect", path))?;
        if (at_path.dev(), at_path.ino()) == (locked.dev(), locked.ino()) {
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
    fn drop_releases_the_lock_even_if_a_child_process_has_the_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let locked = LockedDir::acquire(dir.path()).unwrap();
        let lock_copy = locked.lock.try_clone().unwrap();
        // `cat` inherits the lock's descriptor as its stdout, and runs until its stdin is closed.
        let mut child =
            Command::new("cat").stdin(Stdio::piped()).stdout(lock_copy.try_clone().unwrap()).spawn().unwrap();
        assert!(matches!(LockedDir::acquire(dir.path()), Err(StoreError::Locked { .. })));
        drop(locked);
        drop(LockedDir::acquire(dir.path()).unwrap());
        assert!(child.try_wait().unwrap().is_none(), "the child must still be running with the descriptor");
        drop(child.stdin.take());
        assert!(child.wait().unwrap().success());
        drop(lock_copy);
    }

    #[test]
    fn replaced_directory_is_detected_and_left_untouched() {
        let parent = tempfile::tempdir().unwrap();
        let data_dir = parent.path().join("data");
        let moved = parent.path().join("moved");
        fs::create_dir(&data_dir).unwrap();
        let locked = LockedDir::acquire(&data_dir).unwrap();
        assert!(locked.check_not_replaced().is_ok());
        fs::rename(&data_dir, &moved).unwrap();
        fs::create_dir(&data_dir).unwrap();
        let error = locked.check_not_replaced().unwrap_err().to_string();
        let problem =
            format!("{} was replaced by another directory while loading; restart the coordinator", data_dir.display());
        assert_eq!(error, format!("the load was rejected: {problem}"));
        // File operations still go to the locked directory at its new path, and leave the replacement empty.
        locked.root().create("a").unwrap();
        locked.root().rename("a", "b").unwrap();
        assert!(moved.join("b").exists() && fs::read_dir(&data_dir).unwrap().next().is_none());
    }
}
