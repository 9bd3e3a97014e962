//! Reads a store of release 8c024a7, with the integrity checks that the old coordinator made at startup.
//!
//! The store is a database of the LSM engine fjall, which silently drops some damaged data when it opens one. So:
//!
//! 1. Copy the database, because fjall modifies the files that it opens.
//! 2. Verify the lists of table files (`tables.rs`) and the write-ahead journals (`journal.rs`).
//! 3. Cut a partly written batch off the end of each copied journal.
//! 4. Read every record of the copy with fjall.
//! 5. Check that the store has reached the batch that the file `MARK` records as synced. The coordinator numbered its
//!    write batches, and stored the latest number as one of the records.

mod journal;
mod tables;

use std::{
    collections::BTreeMap,
    error::Error,
    fs::{self, File},
    io, iter,
    panic::catch_unwind,
    path::Path,
};

use fjall::{Database, KeyspaceCreateOptions};
use ratified_coordinator::spi::store::{
    StoreError,
    codec::{self, Entry, Meta},
    legacy::ENGINE,
};

use crate::{
    MARK, Step,
    files::{self, file_error},
};

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// Verifies and reads all records of the data directory `source`. The working copy is created at the path `copy`.
pub(crate) fn read_records(source: &Path, copy: &Path, progress: &mut dyn FnMut(Step)) -> Result<Records, StoreError> {
    let engine = source.join(ENGINE);
    files::copy_tree(&engine, copy)?;
    progress(Step::Read);
    tables::verify(&engine)?;
    for (name, length) in journal::valid_lengths(&engine)? {
        let path = copy.join(name);
        let truncated = File::options().write(true).open(&path).and_then(|file| file.set_len(length));
        truncated.map_err(file_error("truncate", &path))?;
    }
    // fjall panics on some kinds of damage.
    let scanned = catch_unwind(|| scan(copy)).map_err(|_| damaged(&engine, "the storage engine cannot read it"))?;
    let records = scanned.map_err(|error| classify_engine_error(&engine, &error))?;
    let stored_batch = records.iter().find_map(|(key, value)| decode_batch_number(key, value)).unwrap_or_default();
    match read_mark(&source.join(MARK))? {
        Some(synced_batch) if stored_batch < synced_batch => {
            return Err(StoreError::Missing { stored: stored_batch, marked: synced_batch });
        }
        Some(_) => {}
        None => progress(Step::NoMark),
    }
    Ok(records)
}

fn scan(engine: &Path) -> fjall::Result<Records> {
    let database = Database::builder(engine).worker_threads(2).open()?;
    let keyspace = database.keyspace("ratified", KeyspaceCreateOptions::default)?;
    let entries = keyspace.iter().map(|entry| entry.into_inner());
    entries.map(|entry| entry.map(|(key, value)| (key.to_vec(), value.to_vec()))).collect()
}

/// Classifies an error of fjall as a disk failure if an OS error caused it, and otherwise as damaged data. A missing
/// file or an invalid argument also counts as damage.
fn classify_engine_error(engine: &Path, error: &fjall::Error) -> StoreError {
    let causes = iter::successors(Some(error as &dyn Error), |&error| error.source());
    let os_error = causes
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .filter(|cause| !matches!(cause.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidInput))
        .find_map(io::Error::raw_os_error);
    match os_error {
        Some(code) => file_error("read a copy of", engine)(io::Error::from_raw_os_error(code)),
        None => damaged(engine, error.to_string()),
    }
}

/// Returns the coordinator's batch number if this is the record that stores it.
fn decode_batch_number(key: &[u8], value: &[u8]) -> Option<u64> {
    match codec::decode(key, value) {
        Ok(Entry::Meta(Meta::Batch(number))) => Some(number),
        _ => None,
    }
}

/// Returns the number of the last batch known to be synced, or `None` if `MARK` is missing or corrupt. The file holds
/// `RMK1`, that number and a CRC-32.
fn read_mark(path: &Path) -> Result<Option<u64>, StoreError> {
    if !path.exists() {
        return Ok(None);
    }
    if !path.is_file() {
        return Err(damaged(path, "not a regular file"));
    }
    let bytes = fs::read(path).map_err(file_error("read", path))?;
    Ok(parse_mark(&bytes))
}

fn parse_mark(bytes: &[u8]) -> Option<u64> {
    let (body, crc) = bytes.split_last_chunk()?;
    if crc32fast::hash(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let number = body.strip_prefix(b"RMK1")?;
    Some(u64::from_le_bytes(number.try_into().ok()?))
}

fn damaged(path: &Path, problem: impl Into<String>) -> StoreError {
    StoreError::damaged(path.display().to_string(), problem)
}
