//! Files of the store: for its owner only, and durable under their names.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use crate::store::StoreError;

const DIRECTORY_MODE: u32 = 0o700;
pub(super) const FILE_MODE: u32 = 0o600;
/// No file beside the segments is as long.
const MAX_SMALL_BYTES: u64 = 64 << 10;

/// Makes a directory, and those above it, if it is not there.
///
/// # Errors
/// What is in the way, a file or a link that leads nowhere, is "File exists" to the system, which helps nobody.
pub(super) fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(dir).map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            io::Error::new(error.kind(), "the path exists and is not a directory; move it or change data_dir")
        }
        _ => error,
    })
}

/// Opens a file to be read and written; made when it is missing, emptied otherwise.
pub(super) fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(true).mode(FILE_MODE).open(path)
}

/// Reads a file that is no segment.
///
/// # Errors
/// Also if it is too long to be what the store has written: somebody else has.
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

/// Writes a file that is there as a whole or not at all.
pub(super) fn write_atomically(path: &Path, content: &[u8]) -> Result<(), StoreError> {
    let unfinished = path.with_extension("unfinished");
    let mut file = create(&unfinished).map_err(file_error("create", &unfinished))?;
    file.write_all(content).and_then(|()| file.sync_all()).map_err(file_error("write", &unfinished))?;
    fs::rename(&unfinished, path).map_err(file_error("rename to", path))?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Makes the names in a directory durable.
pub(super) fn sync_dir(dir: &Path) -> Result<(), StoreError> {
    File::open(dir).and_then(|d| d.sync_all()).map_err(file_error("sync", dir))
}

/// Names a file operation that failed.
pub(super) fn file_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.to_owned();
    move |source| StoreError::File { action, path, source }
}

/// The names in a directory, in order.
pub(super) fn list_names(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let entries = fs::read_dir(dir).map_err(file_error("list", dir))?;
    let mut found = Vec::new();
    for entry in entries {
        found.push(PathBuf::from(entry.map_err(file_error("list", dir))?.file_name()));
    }
    found.sort();
    Ok(found)
}
