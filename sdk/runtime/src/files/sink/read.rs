//! Reading what was committed, for tests, examples and small jobs.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use ratified_protocol::TxnId;

use super::{disk::read_parts, names::PartName};
use crate::{
    connector::{Slot, author::TargetName},
    disk::blocking,
    error::SinkError,
};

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
    let of_target = read_parts(root, |name| PartName::parse(name).filter(|name| name.target == *target))?.into_iter();
    Ok(of_target
        .map(|name| FilePart { path: root.join(name.to_string()), slot: name.slot, txn_id: name.txn_id })
        .collect())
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

/// Whether a directory has output of any job. Hidden entries, and those such as `_state` and `_SUCCESS`, do not count.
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
                match (entry.file_name().as_encoded_bytes().first(), entry.file_type()?.is_dir()) {
                    (Some(b'.' | b'_'), _) => {}
                    (_, true) => dirs.push(entry.path()),
                    (_, false) => return Ok(true),
                }
            }
        }
        Ok(false)
    })
    .await
}
