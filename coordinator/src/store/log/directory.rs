//! What a data directory may hold, and what it must. Nothing is changed here.

use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use super::{
    FIRST_SEGMENT_BYTES, files,
    files::file_error,
    format::HEADER_BLOCK,
    identity::{FIRST_BATCH, Identity},
    migration::{IMPORTING, IMPORTING_UNFINISHED, MOVED},
    preallocator::NEXT,
    segment,
};
use crate::store::StoreError;

/// What makes the directory a store.
pub(super) const STORE: &str = "STORE";
/// The number of the last synced batch.
pub(super) const MARK: &str = "MARK";
/// Where the segments are.
pub(super) const LOG: &str = "log";
/// A segment that a load is copying.
pub(super) const COPY: &str = "copy";
/// Who has the directory has this file locked.
pub(super) const LOCK: &str = "LOCK";
const STORE_UNFINISHED: &str = "STORE.unfinished";
/// What is opened by its name: a pipe would be waited for without an end.
const FILES: [&str; 6] = [STORE, MARK, LOCK, STORE_UNFINISHED, MOVED, IMPORTING];

/// What is in a data directory.
#[derive(Debug)]
pub(super) enum DirContents {
    /// Nothing, or what a start left that ended before anything could be acknowledged.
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

/// Refuses a directory that is somebody else's, or in which something else has the name of one of our files, before
/// anything in it is touched.
///
/// # Errors
/// [`StoreError::Foreign`], what is no file is named, or the directory cannot be listed.
pub(super) fn reject_foreign_files(dir: &Path) -> Result<(), StoreError> {
    let names = match list_data_dir(dir) {
        Err(StoreError::File { source, .. }) if source.kind() == io::ErrorKind::NotFound => return Ok(()),
        // What is not a directory is told by who makes it.
        Err(StoreError::File { source, .. }) if source.kind() == io::ErrorKind::NotADirectory => return Ok(()),
        names => names?,
    };
    let is_file_of_ours = |name: &&PathBuf| FILES.iter().any(|file| name.as_path() == Path::new(file));
    if let Some(odd) = names.iter().filter(is_file_of_ours).map(|name| dir.join(name)).find(|path| !path.is_file()) {
        return Err(damaged(
            &odd,
            "not a regular file, but the store needs this name; move it out of the data directory",
        ));
    }
    let is_ours = names.iter().any(|name| name == Path::new(STORE) || name == Path::new(LOCK));
    match names.into_iter().next() {
        Some(found) if !is_ours => Err(StoreError::Foreign { path: dir.to_owned(), found }),
        _ => Ok(()),
    }
}

/// Looks at a data directory.
///
/// # Errors
/// Something is there that no coordinator has left, or something is not there that must be: it is named.
pub(super) fn inspect(dir: &Path) -> Result<DirContents, StoreError> {
    let store = dir.join(STORE);
    let bytes = match files::read_small(&store) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return no_identity(dir).map(|()| DirContents::Empty),
        bytes => bytes.map_err(file_error("read", &store))?,
    };
    let identity = Identity::decode(&bytes).map_err(|problem| damaged(&store, problem))?;
    let log = dir.join(LOG);
    if !log.try_exists().map_err(file_error("inspect", &log))? {
        return Err(damaged(
            &log,
            "the segment directory is missing; copy it from an intact copy of this store, or restore a backup",
        ));
    }
    let mut segments = Vec::new();
    for name in files::list_names(&log)? {
        let path = log.join(&name);
        match segment::parse_name(&name) {
            Some(first) if path.is_file() => segments.push((first, path)),
            None if is_unfinished(&name) && path.is_file() => {}
            _ => return Err(damaged(&path, "unexpected entry in the segment directory; move it elsewhere")),
        }
    }
    if segments.is_empty() {
        return Err(damaged(&log, "no segments found; restore a backup"));
    }
    Ok(DirContents::Store(identity, segments))
}

/// Without an identity there may be nothing but what an interrupted first start leaves.
fn no_identity(dir: &Path) -> Result<(), StoreError> {
    let missing = || {
        let problem =
            "the file is missing although a log exists; copy it from an intact copy of this store, or restore a backup";
        damaged(&dir.join(STORE), problem)
    };
    for name in list_data_dir(dir)? {
        match name.to_str() {
            Some(LOCK | STORE_UNFINISHED | IMPORTING | IMPORTING_UNFINISHED) => {}
            Some(LOG) if dir.join(LOG).is_dir() => {
                let log = dir.join(LOG);
                for name in files::list_names(&log)? {
                    let is_first = name == Path::new(&segment::file_name(FIRST_BATCH)) && is_unused(&log.join(&name))?;
                    if !is_first && !is_unfinished(&name) {
                        return Err(missing());
                    }
                }
            }
            Some(MARK) => return Err(missing()),
            _ => return Err(StoreError::Foreign { path: dir.to_owned(), found: name }),
        }
    }
    Ok(())
}

fn is_unfinished(name: &Path) -> bool {
    name == Path::new(NEXT) || name == Path::new(COPY)
}

/// Whether no batch was ever written to a segment.
fn is_unused(path: &Path) -> Result<bool, StoreError> {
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
        let (options, lost) = (EmbeddedOptions::new(dir.path()), dir.path().join("lost+found"));
        fs::write(&lost, "a file of that name is foreign").unwrap();
        assert!(matches!(EmbeddedStore::open(options.clone()), Err(StoreError::Foreign { .. })));
        fs::remove_file(&lost).and_then(|()| fs::create_dir(&lost)).unwrap();
        assert_eq!(EmbeddedStore::open_for_import(options.clone()).unwrap().1, TargetState::Empty);
        EmbeddedStore::open(options).unwrap().load(&mut |_, _| Ok(())).unwrap();
        assert!(lost.is_dir() && dir.path().join("STORE").is_file());
    }
}
