//! File helpers for the embedded store. Everything that they create is accessible only to its owner.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use crate::store::StoreError;

const DIRECTORY_MODE: u32 = 0o700;
pub(super) const FILE_MODE: u32 = 0o600;
/// The size limit for files other than segments. The store's own files are far smaller.
const MAX_SMALL_BYTES: u64 = 64 << 10;

/// Creates a directory and its parents, unless it exists. If a file or a dangling link has that path, the error gives a
/// remedy in place of the system's "File exists".
pub(super) fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(dir).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            io::Error::new(error.kind(), "the path exists and is not a directory; move it or change data_dir")
        }
        _ => error,
    })
}

pub(super) fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(FILE_MODE).open(path)
}

/// Reads a whole file other than a segment. Fails if it is too large to have been written by the store.
pub(super) fn read_small(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_SMALL_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > MAX_SMALL_BYTES {
        return Err(io::Error::other(format!(
            "the file exceeds {MAX_SMALL_BYTES} bytes, so the store did not write it; check data_dir"
        )));
    }
    Ok(bytes)
}

/// Replaces a file atomically and durably, by renaming a synced temporary file.
pub(super) fn write_atomically(path: &Path, content: &[u8]) -> Result<(), StoreError> {
    let temporary = path.with_extension("unfinished");
    let mut file = create(&temporary).map_err(file_error("create", &temporary))?;
    file.write_all(content).and_then(|()| file.sync_all()).map_err(file_error("write", &temporary))?;
    fs::rename(&temporary, path).map_err(file_error("rename to", path))?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Syncs a directory, which makes the creation, renaming and deletion of its files durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir).and_then(|directory| directory.sync_all()).map_err(file_error("sync", dir))
}

/// Returns a function for `map_err` that adds the operation and the path to an I/O error.
pub(super) fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.to_owned();
    move |source| StoreError::File { action, path, source }
}

/// Returns the sorted names of a directory's entries.
pub(super) fn list_names(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let entries = fs::read_dir(dir).map_err(file_error("list", dir))?;
    let mut names = Vec::new();
    for entry in entries {
        names.push(PathBuf::from(entry.map_err(file_error("list", dir))?.file_name()));
    }
    names.sort();
    Ok(names)
}
