//! Writes and syncs the staged files of a transaction.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, File, Metadata, OpenOptions},
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::SystemTime,
};

use super::{
    disk::{Disk, FileStep, dirs_up_to},
    handle::Part,
    names::PartName,
};
use crate::connector::author::{FileError, at, checksum};

/// Further files are reopened for each write, so that many partitions do not exhaust the file descriptors.
const MAX_OPEN_FILES: usize = 32;
/// How much of a file is written before the disk is put to work on it: what is left for the barrier is waited for.
const SYNCED_AHEAD_BYTES: u64 = 16 * 1024 * 1024;

/// The staged files of a transaction. Everything here blocks.
#[derive(Default)]
pub(super) struct Files {
    dir: PathBuf,
    by_name: BTreeMap<PartName, StagedFile>,
}

struct StagedFile {
    path: PathBuf,
    file: Option<Arc<File>>,
    bytes: u64,
    hasher: crc32fast::Hasher,
    /// How much of it has been given to the disk.
    ahead: u64,
    syncing: Option<thread::JoinHandle<io::Result<()>>>,
}

impl Files {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir, by_name: BTreeMap::new() }
    }

    pub(super) fn contains(&self, name: &PartName) -> bool {
        self.by_name.contains_key(name)
    }

    /// Writes what was buffered; gives the largest buffer back, empty. The others are freed.
    pub(super) fn write(&mut self, disk: &Disk, full: Vec<(PartName, Vec<u8>)>) -> Result<Vec<u8>, FileError> {
        let mut largest = Vec::new();
        for (name, buffer) in full {
            self.append(disk, name, &buffer)?;
            if buffer.capacity() > largest.capacity() {
                largest = buffer;
            }
        }
        largest.clear();
        Ok(largest)
    }

    fn append(&mut self, disk: &Disk, part: PartName, bytes: &[u8]) -> Result<(), FileError> {
        if bytes.is_empty() && self.by_name.contains_key(&part) {
            return Ok(());
        }
        let name = part.to_string();
        let (path, stays_open) = (self.dir.join(part.staged()), self.by_name.len() < MAX_OPEN_FILES);
        disk.step(FileStep::Write { file: &name }).map_err(at("write", &path))?;
        let staged = match self.by_name.entry(part) {
            Entry::Occupied(staged) => staged.into_mut(),
            Entry::Vacant(new) => {
                if let Some(dir) = path.parent().filter(|dir| *dir != self.dir) {
                    fs::create_dir_all(dir).map_err(at("create", dir))?;
                }
                // Ids are never reused: a file that is there was not staged by this writer.
                let file = OpenOptions::new().write(true).create_new(true).open(&path).map_err(at("create", &path))?;
                new.insert(StagedFile::new(path.clone(), stays_open.then_some(file)))
            }
        };
        staged.append(bytes).map_err(at("write", &path))
    }

    pub(super) fn seal(mut self, disk: &Disk) -> Result<Vec<Part>, FileError> {
        for (part, staged) in &mut self.by_name {
            let name = part.to_string();
            let synced = disk.step(FileStep::SyncFile { file: &name }).and_then(|()| staged.sync());
            synced.map_err(at("sync", &staged.path))?;
        }
        for dir in dirs_up_to(&self.dir, self.by_name.keys().map(PartName::staged)) {
            disk.sync_dir(&dir)?;
        }
        self.by_name.into_iter().map(|(part, staged)| staged.seal(disk, part)).collect()
    }
}

impl StagedFile {
    fn new(path: PathBuf, file: Option<File>) -> Self {
        Self { path, file: file.map(Arc::new), bytes: 0, hasher: crc32fast::Hasher::new(), ahead: 0, syncing: None }
    }

    fn open(&self) -> io::Result<Arc<File>> {
        self.file.clone().map_or_else(|| OpenOptions::new().append(true).open(&self.path).map(Arc::new), Ok)
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = self.open()?;
        (&*file).write_all(bytes)?;
        self.hasher.update(bytes);
        self.bytes = self.bytes.saturating_add(bytes.len() as u64);
        let is_idle = self.syncing.as_ref().is_none_or(thread::JoinHandle::is_finished);
        if is_idle && self.file.is_some() && self.bytes - self.ahead >= SYNCED_AHEAD_BYTES {
            self.settle()?;
            self.ahead = self.bytes;
            // Without a thread all of it is waited for at the barrier.
            self.syncing = thread::Builder::new().spawn(move || file.sync_data()).ok();
        }
        Ok(())
    }

    /// Waits for what is given to the disk. The kernel tells a failure once, to whoever syncs next: it counts as the barrier's.
    fn settle(&mut self) -> io::Result<()> {
        let synced = self.syncing.take().map_or(Ok(Ok(())), thread::JoinHandle::join);
        synced.unwrap_or_else(|_| Err(io::Error::other("the thread that synced it panicked")))
    }

    /// Makes all of it last.
    fn sync(&mut self) -> io::Result<()> {
        self.settle()?;
        self.open()?.sync_all()?;
        // While the file was closed, it could have been replaced, or the kernel could have forgotten a write error.
        if self.file.is_none() && checksum(&self.path)? != self.hasher.clone().finalize() {
            return Err(io::Error::other("its content differs from the bytes written"));
        }
        Ok(())
    }

    /// The part, if it is still where a commit will look for it: a directory may have been removed or moved meanwhile.
    fn seal(self, disk: &Disk, part: PartName) -> Result<Part, FileError> {
        let found =
            self.open().and_then(|file| is_at(&file, &self.path)).map_err(at("find the staged file", &self.path))?;
        let part = Part { file: part, bytes: self.bytes, crc32: self.hasher.finalize() };
        disk.sealed().note(&part, &found, SystemTime::now());
        Ok(part)
    }
}

/// What the system says of the file, if this is where it is.
#[cfg(unix)]
fn is_at(file: &File, path: &Path) -> io::Result<Metadata> {
    use std::os::unix::fs::MetadataExt as _;

    let (ours, there) = (file.metadata()?, fs::symlink_metadata(path)?);
    if (ours.dev(), ours.ino()) == (there.dev(), there.ino()) {
        return Ok(ours);
    }
    Err(io::Error::other("it was replaced by another file"))
}

#[cfg(not(unix))]
fn is_at(_: &File, path: &Path) -> io::Result<Metadata> {
    fs::symlink_metadata(path)
}
