//! The layout of a data directory, and the checks that it holds either a complete store or none. Nothing here modifies
//! the directory.
//!
//! A store is a log of numbered *batches* (atomic writes). The log is split into *segment* files, each named after its
//! first batch.

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use super::{
    files::{self, file_error},
    format::HEADER_BLOCK,
    identity::{FIRST_BATCH, Identity},
    segment,
};
use crate::store::StoreError;

/// The file with the store's ID and key. A directory without it holds no store.
pub(super) const STORE: &str = "STORE";
/// The file with the number of the last synced batch.
pub(super) const MARK: &str = "MARK";
/// The directory of the segments.
pub(super) const LOG: &str = "log";
/// The temporary name, in [`LOG`], of the copy that recovery makes of the last segment.
pub(super) const COPY: &str = "copy";
/// The temporary name, in `LOG`, of the preallocated segment.
pub(super) const NEXT: &str = "next";
/// The file that a process locks while it uses the directory.
pub(super) const LOCK: &str = "LOCK";
const STORE_UNFINISHED: &str = "STORE.unfinished";
/// The notice that the store has been migrated elsewhere.
pub(super) const MOVED: &str = "MOVED";
/// The notice that a migration into this directory is unfinished.
pub(super) const IMPORTING: &str = "IMPORTING";
/// The temporary name of [`IMPORTING`] while it is being written.
const IMPORTING_UNFINISHED: &str = "IMPORTING.unfinished";
/// The size of a store's first segment. Later ones double up to the configured size, so a small store stays small.
pub(super) const FIRST_SEGMENT_BYTES: u64 = 1 << 20;
/// The files that the store opens by name. They must be regular files, because opening a named pipe would block
/// forever.
const REGULAR_FILES: [&str; 6] = [STORE, MARK, LOCK, STORE_UNFINISHED, MOVED, IMPORTING];

/// The contents of a valid data directory.
#[derive(Debug)]
pub(super) enum DirContents {
    /// No store. There may be leftovers of a first start that was interrupted before it acknowledged anything.
    Empty,
    /// A store, with the first batch and the path of each segment, in order.
    Store(Identity, Vec<(u64, PathBuf)>),
}

/// Lists a data directory without `lost+found`, which the root of an empty ext4 volume contains.
pub(crate) fn list_data_dir(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let mut names = files::list_names(dir)?;
    names.retain(|name| name != Path::new("lost+found") || !dir.join(name).is_dir());
    Ok(names)
}

/// Rejects a directory that is not the store's, before any file is created in it.
///
/// # Errors
/// - [`StoreError::Foreign`]: the directory is not empty, and has neither `STORE` nor `LOCK`.
/// - [`StoreError::Damaged`]: one of the store's file names is taken by something other than a regular file.
/// - [`StoreError::File`]: the directory cannot be listed.
pub(super) fn reject_foreign_files(dir: &Path) -> Result<(), StoreError> {
    let names = match list_data_dir(dir) {
        Err(StoreError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(()),
        // `files::create_dir`, which runs next, reports this with a remedy.
        Err(StoreError::File { source, .. }) if source.kind() == io::ErrorKind::NotADirectory => return Ok(()),
        names => names?,
    };
    for name in &names {
        let is_reserved = REGULAR_FILES.iter().any(|file| name == Path::new(file));
        if is_reserved && !dir.join(name).is_file() {
            let problem = "not a regular file, but the store needs this name; move it out of the data directory";
            return Err(damaged(&dir.join(name), problem));
        }
    }
    let is_data_dir = names.iter().any(|name| name == Path::new(STORE) || name == Path::new(LOCK));
    match names.into_iter().next() {
        Some(found) if !is_data_dir => Err(StoreError::Foreign { path: dir.to_owned(), found }),
        _ => Ok(()),
    }
}

/// Reads the store's identity and lists its segments. Fails if a file is missing, corrupt or unexpected.
pub(super) fn inspect(dir: &Path) -> Result<DirContents, StoreError> {
    let identity_path = dir.join(STORE);
    let bytes = match files::read_small(&identity_path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            check_never_used(dir)?;
            return Ok(DirContents::Empty);
        }
        bytes => bytes.map_err(file_error("read", &identity_path))?,
    };
    let identity = Identity::decode(&bytes).map_err(|problem| damaged(&identity_path, problem))?;
    let log_dir = dir.join(LOG);
    if !log_dir.try_exists().map_err(file_error("inspect", &log_dir))? {
        return Err(damaged(
            &log_dir,
            "the segment directory is missing; copy it from an intact copy of this store, or restore a backup",
        ));
    }
    let mut segments = Vec::new();
    for name in files::list_names(&log_dir)? {
        let path = log_dir.join(&name);
        match segment::parse_name(&name) {
            Some(first_batch) if path.is_file() => segments.push((first_batch, path)),
            None if is_temporary_segment(&name) && path.is_file() => {}
            _ => return Err(damaged(&path, "unexpected entry in the segment directory; move it elsewhere")),
        }
    }
    if segments.is_empty() {
        return Err(damaged(&log_dir, "no segments found; restore a backup"));
    }
    Ok(DirContents::Store(identity, segments))
}

/// Checks that a directory without `STORE` holds only the leftovers of an interrupted first start or import.
///
/// A batch or a `MARK` file shows that a store existed. Starting with an empty one would lose its data.
fn check_never_used(dir: &Path) -> Result<(), StoreError> {
    let identity_missing = || {
        let problem =
            "the file is missing although a log exists; copy it from an intact copy of this store, or restore a backup";
        damaged(&dir.join(STORE), problem)
    };
    for name in list_data_dir(dir)? {
        match name.to_str() {
            Some(LOCK | STORE_UNFINISHED | IMPORTING | IMPORTING_UNFINISHED) => {}
            Some(LOG) if dir.join(LOG).is_dir() => {
                let log_dir = dir.join(LOG);
                for name in files::list_names(&log_dir)? {
                    let is_empty_first_segment =
                        name == Path::new(&segment::file_name(FIRST_BATCH)) && has_no_batches(&log_dir.join(&name))?;
                    if !is_empty_first_segment && !is_temporary_segment(&name) {
                        return Err(identity_missing());
                    }
                }
            }
            Some(MARK) => return Err(identity_missing()),
            _ => return Err(StoreError::Foreign { path: dir.to_owned(), found: name }),
        }
    }
    Ok(())
}

fn is_temporary_segment(name: &Path) -> bool {
    name == Path::new(NEXT) || name == Path::new(COPY)
}

/// Returns whether a file could be a new store's first segment: no larger than that, and all zeros after the header.
fn has_no_batches(path: &Path) -> Result<bool, StoreError> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FIRST_SEGMENT_BYTES + 1).read_to_end(&mut bytes));
    let length = read.map_err(file_error("read", path))?;
    Ok(length as u64 <= FIRST_SEGMENT_BYTES && bytes.iter().skip(HEADER_BLOCK).all(|byte| *byte == 0))
}

fn damaged(path: &Path, problem: impl Into<String>) -> StoreError {
    StoreError::damaged(path.display().to_string(), problem)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use crate::store::{EmbeddedOptions, EmbeddedStore, Store as _, StoreError, TargetState};

    #[test]
    fn a_volume_with_only_lost_and_found_counts_as_empty() {
        let dir = tempfile::tempdir().unwrap();
        let options = EmbeddedOptions::new(dir.path());
        let lost_and_found = dir.path().join("lost+found");
        fs::write(&lost_and_found, "a file of that name is foreign").unwrap();
        assert!(matches!(EmbeddedStore::open(options.clone()), Err(StoreError::Foreign { .. })));
        fs::remove_file(&lost_and_found).and_then(|()| fs::create_dir(&lost_and_found)).unwrap();
        assert_eq!(EmbeddedStore::open_for_import(options.clone()).unwrap().1, TargetState::Empty);
        EmbeddedStore::open(options).unwrap().load(&mut |_, _| Ok(())).unwrap();
        assert!(lost_and_found.is_dir() && dir.path().join("STORE").is_file());
    }
}
