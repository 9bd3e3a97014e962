//! Reads all records of a backup file, or of a copy of a data directory, into memory. Restores and checks start here.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read as _},
    path::Path,
};

use ratified_protocol::{BackupReader, BackupSummary};

use crate::store::{EmbeddedStore, StoreError};

const READ_BUFFER_BYTES: usize = 1 << 20;

/// A store's encoded records: each key with its value.
pub(crate) type RecordMap = BTreeMap<Vec<u8>, Vec<u8>>;

/// Reads the backup file or data directory at `path`. Returns records only if the whole source is intact.
pub(super) fn read_records(path: &Path) -> Result<RecordMap, StoreError> {
    let open_error = |source| StoreError::File { action: "open", path: path.to_owned(), source };
    let metadata = std::fs::metadata(path).map_err(open_error)?;
    if metadata.is_dir() {
        let mut records = RecordMap::new();
        EmbeddedStore::read_copy(path, &mut |key, value| {
            records.insert(key.to_vec(), value.to_vec());
            Ok(())
        })?;
        return Ok(records);
    }
    if !metadata.is_file() {
        return Err(open_error(io::Error::other("it is neither a file nor a directory")));
    }
    let file = File::open(path).map_err(open_error)?;
    let (records, _summary) = read_backup_file(path, file)?;
    Ok(records)
}

/// Parses and verifies a backup file. `path` is used only in errors.
fn read_backup_file(path: &Path, mut file: File) -> Result<(RecordMap, BackupSummary), StoreError> {
    let damaged =
        |problem: &dyn std::fmt::Display| StoreError::damaged(path.display().to_string(), problem.to_string());
    let read_error = |source| StoreError::File { action: "read", path: path.to_owned(), source };
    let mut records = RecordMap::new();
    let mut reader = BackupReader::new();
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    loop {
        let len = file.read(&mut buffer).map_err(read_error)?;
        if len == 0 {
            break;
        }
        let mut add_record = |key: &[u8], value: &[u8]| {
            records.insert(key.to_vec(), value.to_vec());
        };
        reader.feed(buffer.get(..len).unwrap_or_default(), &mut add_record).map_err(|e| damaged(&e))?;
    }
    let summary = reader.finish().map_err(|e| damaged(&e))?;
    // A repeated key replaces its earlier entry, which leaves the map with fewer records than the file.
    if records.len() as u64 != summary.records {
        return Err(damaged(&"the backup contains a duplicate key"));
    }
    Ok((records, summary))
}
