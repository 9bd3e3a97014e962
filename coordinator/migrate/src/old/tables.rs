//! Detects damage to the old store that its storage engine, fjall, would resolve by silently dropping tables.
//!
//! fjall has a directory for each keyspace, with the sorted table files in `tables/`. A version file `v<N>` lists the
//! tables in use, and the file `current` points to the latest version file.

use std::{fs, path::Path};

use ratified_coordinator::spi::store::StoreError;
use xxhash_rust::xxh3::xxh3_128;

use super::damaged;
use crate::files::file_error;

/// Checks that the database at `engine` has its essential files, and that each keyspace's list of tables is intact.
pub(super) fn verify(engine: &Path) -> Result<(), StoreError> {
    let keyspaces = engine.join("keyspaces");
    require_exists(&engine.join("version"))?;
    // Keyspace 0 holds the names of the others. fjall deletes a keyspace that has no name.
    require_exists(&keyspaces.join("0"))?;
    for entry in fs::read_dir(&keyspaces).map_err(file_error("list", &keyspaces))? {
        let keyspace = entry.map_err(file_error("list", &keyspaces))?.path();
        let has_tables = fs::read_dir(keyspace.join("tables")).is_ok_and(|mut tables| tables.next().is_some());
        if has_tables || keyspace.join("current").exists() {
            verify_version_file(&keyspace)?;
        }
    }
    Ok(())
}

/// Verifies the latest version file. `current` holds that file's number, its XXH3 checksum and a zero byte.
fn verify_version_file(keyspace: &Path) -> Result<(), StoreError> {
    let current = keyspace.join("current");
    let bytes = read_required(&current)?;
    let (number, rest) = bytes.split_first_chunk().ok_or_else(|| damaged(&current, "the file is truncated"))?;
    let version = keyspace.join(format!("v{}", u64::from_le_bytes(*number)));
    let stored_checksum = rest.strip_suffix(&[0]);
    let actual_checksum = xxh3_128(&read_required(&version)?).to_le_bytes();
    if stored_checksum == Some(actual_checksum.as_slice()) {
        return Ok(());
    }
    Err(damaged(&version, "the checksum does not match the one in `current`"))
}

fn read_required(path: &Path) -> Result<Vec<u8>, StoreError> {
    require_exists(path)?;
    fs::read(path).map_err(file_error("read", path))
}

fn require_exists(path: &Path) -> Result<(), StoreError> {
    if path.exists() { Ok(()) } else { Err(damaged(path, "the file is missing")) }
}
