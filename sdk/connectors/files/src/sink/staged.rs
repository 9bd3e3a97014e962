//! Writes and syncs the staged (hidden) files of one transaction of the file sink. Every call here blocks.
//!
//! `writer.rs` passes full buffers to `write`, and calls `seal` at `pre_commit`. A large file is also synced in the
//! background while it grows, so that `pre_commit` has little left to wait for.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::{self, File, Metadata, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::SystemTime,
};

use ratified_runtime::spi::{FileError, at, checksum};

use super::{
    disk::{Disk, FileStep, dirs_up_to},
    handle::Part,
    names::PartName,
};

/// The limit on files that stay open. Further files are reopened for each write, so that many partitions do not exhaust
/// the file descriptors.
const MAX_OPEN_FILES: usize = 32;
/// The number of unsynced bytes in a file at which a background sync starts.
const BACKGROUND_SYNC_BYTES: u64 = 16 * 1024 * 1024;

#[derive(Default)]
pub(super) struct StagedFiles {
    /// The client's staging directory.
    dir: PathBuf,
    by_name: BTreeMap<PartName, StagedFile>,
}

#[derive(Default)]
struct StagedFile {
    path: PathBuf,
    file: Option<Arc<File>>,
    bytes: u64,
    hasher: crc32fast::Hasher,
    bytes_at_last_sync: u64,
    background_sync: Option<thread::JoinHandle<io::Result<()>>>,
}

impl StagedFiles {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir, by_name: BTreeMap::new() }
    }

    pub(super) fn contains(&self, name: &PartName) -> bool {
        self.by_name.contains_key(name)
    }

    /// Appends each buffer to its file. Returns the largest buffer, cleared for reuse, and frees the others.
    pub(super) fn write(&mut self, disk: &Disk, buffers: Vec<(PartName, Vec<u8>)>) -> Result<Vec<u8>, FileError> {
        let mut largest = Vec::new();
        for (name, buffer) in buffers {
            self.append(disk, name, &buffer)?;
            if buffer.capacity() > largest.capacity() {
                largest = buffer;
            }
        }
        largest.clear();
        Ok(largest)
    }

    /// Appends to a file, and creates it if it is new, even if `bytes` is empty.
    fn append(&mut self, disk: &Disk, part: PartName, bytes: &[u8]) -> Result<(), FileError> {
        if bytes.is_empty() && self.by_name.contains_key(&part) {
            return Ok(());
        }
        let name = part.to_string();
        let path = self.dir.join(part.staged_path());
        let stays_open = self.by_name.len() < MAX_OPEN_FILES;
        disk.before_step(FileStep::Write { file: &name }).map_err(at("write", &path))?;
        let staged = match self.by_name.entry(part) {
            Entry::Occupied(staged) => staged.into_mut(),
            Entry::Vacant(entry) => {
                // A partitioned file is in a subdirectory.
                if let Some(dir) = path.parent().filter(|dir| *dir != self.dir) {
                    fs::create_dir_all(dir).map_err(at("create", dir))?;
                }
                // Transaction ids are never reused, so an existing file belongs to another writer and must be kept.
                let file = OpenOptions::new().write(true).create_new(true).open(&path).map_err(at("create", &path))?;
                let file = stays_open.then(|| Arc::new(file));
                entry.insert(StagedFile { path: path.clone(), file, ..StagedFile::default() })
            }
        };
        staged.append(bytes).map_err(at("write", &path))
    }

    pub(super) fn seal(mut self, disk: &Disk) -> Result<Vec<Part>, FileError> {
        for (part, staged) in &mut self.by_name {
            let name = part.to_string();
            disk.before_step(FileStep::SyncFile { file: &name }).map_err(at("sync", &staged.path))?;
            staged.sync().map_err(at("sync", &staged.path))?;
        }
        for dir in dirs_up_to(&self.dir, self.by_name.keys().map(PartName::staged_path)) {
            disk.sync_dir(&dir)?;
        }
        self.by_name.into_iter().map(|(part, staged)| staged.into_part(disk, part)).collect()
    }
}

impl StagedFile {
    fn open(&self) -> io::Result<Arc<File>> {
        match &self.file {
            Some(file) => Ok(file.clone()),
            None => OpenOptions::new().append(true).open(&self.path).map(Arc::new),
        }
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let file = self.open()?;
        (&*file).write_all(bytes)?;
        self.hasher.update(bytes);
        self.bytes = self.bytes.saturating_add(bytes.len() as u64);
        let is_syncing = self.background_sync.as_ref().is_some_and(|thread| !thread.is_finished());
        let stays_open = self.file.is_some();
        let unsynced_bytes = self.bytes - self.bytes_at_last_sync;
        if !is_syncing && stays_open && unsynced_bytes >= BACKGROUND_SYNC_BYTES {
            self.join_background_sync()?;
            self.bytes_at_last_sync = self.bytes;
            // If no thread can be spawned, the sync at `pre_commit` covers these bytes too.
            self.background_sync = thread::Builder::new().spawn(move || file.sync_data()).ok();
        }
        Ok(())
    }

    /// Waits for the background sync and returns its result. The kernel reports a write error only once, to the next
    /// sync. The sync at `pre_commit` would therefore miss an error that this one received.
    fn join_background_sync(&mut self) -> io::Result<()> {
        let Some(thread) = self.background_sync.take() else { return Ok(()) };
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread that synced it panicked")))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.join_background_sync()?;
        self.open()?.sync_all()?;
        // While the file was closed, it could have been replaced, or the kernel could have forgotten a write error.
        if self.file.is_none() && checksum(&self.path)? != self.hasher.clone().finalize() {
            return Err(io::Error::other("its content differs from the bytes written"));
        }
        Ok(())
    }

    /// Returns the synced file's entry for the handle, and adds it to the cache of synced files.
    ///
    /// Fails if the file is no longer at the path where a commit expects it, for example because its directory was
    /// removed or renamed. The transaction can still be aborted at this point.
    fn into_part(self, disk: &Disk, name: PartName) -> Result<Part, FileError> {
        let metadata = self.open().and_then(|file| metadata_if_still_at(&file, &self.path));
        let metadata = metadata.map_err(at("find the staged file", &self.path))?;
        let part = Part { file: name, bytes: self.bytes, crc32: self.hasher.finalize() };
        disk.synced_files.insert(&part, &metadata, SystemTime::now());
        Ok(part)
    }
}

fn metadata_if_still_at(file: &File, path: &Path) -> io::Result<Metadata> {
    let opened = file.metadata()?;
    let at_path = fs::symlink_metadata(path)?;
    if (opened.dev(), opened.ino()) == (at_path.dev(), at_path.ino()) {
        return Ok(opened);
    }
    Err(io::Error::other("it was replaced by another file"))
}
