//! What a store held, read from a backup or from a copy of its directory.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use ratified_protocol::{BackupReader, BackupSummary};

use crate::store::{EmbeddedStore, StoreError};

/// Bytes that are read at once.
const READ_BYTES: usize = 1 << 20;

/// What a store held, by key.
pub(crate) type RecordMap = BTreeMap<Vec<u8>, Vec<u8>>;

/// Reads all of it: nothing is given out before it was found whole.
///
/// # Errors
/// It cannot be read, or is not what was written.
pub(super) fn read_records(from: &Path) -> Result<RecordMap, StoreError> {
    let file = |source| StoreError::File { action: "open", path: from.to_owned(), source };
    let found = std::fs::metadata(from).map_err(file)?;
    if found.is_dir() {
        let mut map = RecordMap::new();
        EmbeddedStore::read_copy(from, &mut |key, value| {
            map.insert(key.to_vec(), value.to_vec());
            Ok(())
        })?;
        return Ok(map);
    }
    if !found.is_file() {
        return Err(file(io::Error::other("it is neither a file nor a directory")));
    }
    read_backup(from, File::open(from).map_err(file)?).map(|(map, _)| map)
}

fn read_backup(path: &Path, mut file: File) -> Result<(RecordMap, BackupSummary), StoreError> {
    let damaged =
        |problem: &dyn std::fmt::Display| StoreError::damaged(path.display().to_string(), problem.to_string());
    let (mut map, mut reader, mut buffer) = (RecordMap::new(), BackupReader::new(), vec![0; READ_BYTES]);
    loop {
        let read = file.read(&mut buffer);
        let read = read.map_err(|source| StoreError::File { action: "read", path: path.to_owned(), source })?;
        if read == 0 {
            break;
        }
        let add = &mut |key: &[u8], value: &[u8]| drop(map.insert(key.to_vec(), value.to_vec()));
        reader.feed(buffer.get(..read).unwrap_or_default(), add).map_err(|e| damaged(&e))?;
    }
    let summary = reader.finish().map_err(|e| damaged(&e))?;
    if map.len() as u64 != summary.records {
        return Err(damaged(&"the backup contains a duplicate key"));
    }
    Ok((map, summary))
}
