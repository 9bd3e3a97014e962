//! Lists and reads the file sink's committed output, for tests, examples and small jobs.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use ratified_protocol::TxnId;
use ratified_runtime::{
    SinkError,
    author::blocking,
    spi::{Slot, TargetName},
};

use super::{disk::read_parts, names::PartName};

/// A committed file of a target.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FilePart {
    /// The file's path.
    pub path: PathBuf,
    /// The worker that wrote it.
    pub slot: Slot,
    /// The transaction that wrote it.
    pub txn_id: TxnId,
}

/// Lists a target's committed files in output order: by slot, then by transaction. A missing directory has none.
/// Blocks.
///
/// # Errors
/// The directory is unreadable.
pub fn parts(root: &Path, target: &TargetName) -> io::Result<Vec<FilePart>> {
    let names = read_parts(root, |path| PartName::parse(path).filter(|name| name.target == *target))?;
    let to_part = |name: PartName| FilePart { path: root.join(name.to_string()), slot: name.slot, txn_id: name.txn_id };
    Ok(names.into_iter().map(to_part).collect())
}

/// Reads a target's committed output into memory, in order. Blocks.
///
/// # Errors
/// A file is unreadable.
pub fn read_target(root: &Path, target: &TargetName) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    for part in parts(root, target)? {
        content.append(&mut fs::read(part.path)?);
    }
    Ok(content)
}

/// Returns whether a directory tree has output of any job. Names that start with `.` or `_`, such as `_state` and
/// `_SUCCESS`, do not count.
pub(super) async fn has_files(root: PathBuf) -> Result<bool, SinkError> {
    blocking(move || {
        let mut dirs = vec![root];
        while let Some(dir) = dirs.pop() {
            let entries = match fs::read_dir(dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                entries => entries?,
            };
            for entry in entries {
                let entry = entry?;
                let is_hidden = matches!(entry.file_name().as_encoded_bytes().first(), Some(b'.' | b'_'));
                let is_dir = entry.file_type()?.is_dir();
                if is_hidden {
                    continue;
                }
                if !is_dir {
                    return Ok(true);
                }
                dirs.push(entry.path());
            }
        }
        Ok(false)
    })
    .await
}
