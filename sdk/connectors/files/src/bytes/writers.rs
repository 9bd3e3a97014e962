//! Finds out whether a process on this host has a file open for writing. Blocks.
//!
//! Linux shows that in `/proc`, for the processes that this user may inspect. Elsewhere, no file has a known writer.

use std::{
    collections::HashMap,
    fs::{self, Metadata},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::{Duration, SystemTime},
};

/// A file's modification time comes from a coarser clock.
const CLOCK_MARGIN: Duration = Duration::from_millis(20);
/// The link of a descriptor has this permission if it can write.
const WRITABLE: u32 = 0o200;

/// A device and an inode.
type FileId = (u64, u64);

/// The descriptors that were open for writing at some time.
struct Scan {
    began: SystemTime,
    links: HashMap<FileId, Vec<PathBuf>>,
}

/// A directory can have many files, and one scan serves all that were written before it.
static LAST_SCAN: Mutex<Option<Scan>> = Mutex::new(None);

pub(crate) fn has_writer(file: &Metadata) -> bool {
    let id = (file.dev(), file.ino());
    let mut last = LAST_SCAN.lock().unwrap_or_else(PoisonError::into_inner);
    // A time in the future says nothing about the last write.
    let written = file.modified().ok().filter(|time| *time <= SystemTime::now());
    last.take_if(|scan| written.is_some_and(|time| time + CLOCK_MARGIN >= scan.began));
    let links = last.get_or_insert_with(scan).links.get(&id);
    links.is_some_and(|links| links.iter().any(|link| written_file(link) == Some(id)))
}

fn scan() -> Scan {
    let mut scan = Scan { began: SystemTime::now(), links: HashMap::new() };
    let entries = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_process = |path: &PathBuf| path.file_name().and_then(|name| name.to_str()?.parse::<u32>().ok()).is_some();
    for process in entries(Path::new("/proc")).filter(is_process) {
        for link in entries(&process.join("fd")) {
            if let Some(id) = written_file(&link) {
                scan.links.entry(id).or_default().push(link);
            }
        }
    }
    scan
}

fn written_file(link: &Path) -> Option<FileId> {
    fs::symlink_metadata(link).ok().filter(|link| link.permissions().mode() & WRITABLE != 0)?;
    let file = fs::metadata(link).ok().filter(Metadata::is_file)?;
    Some((file.dev(), file.ino()))
}
