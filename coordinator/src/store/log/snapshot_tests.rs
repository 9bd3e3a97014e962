//! Tests of the two ways to read the write-ahead log for a backup: `freeze` takes a snapshot of a running store, and
//! `read_copy` reads a data directory that is not in use.
//!
//! The helpers are in `tests.rs`. `one_segment_store` has batches 1 to 6, and `three_segment_store` has batches 1 to 7
//! with values of 19,000 bytes. Batch `n` puts one record under the key `batch_key(n)`.

use std::fs;

use super::{tests::*, *};
use crate::store::Change;

/// Returns a snapshot's sorted records, and the number of bytes that it reported to its rate limiter (`throttle`).
fn read_snapshot(snapshot: &mut dyn Snapshot) -> (Entries, usize) {
    let mut entries = Entries::new();
    let mut bytes = 0;
    let mut throttle = |read| {
        bytes += read;
        Ok(())
    };
    let mut visit = |key: &[u8], value: &[u8]| {
        entries.push((key.to_vec(), value.to_vec()));
        Ok(())
    };
    snapshot.visit(&mut throttle, &mut visit).unwrap();
    entries.sort();
    (entries, bytes)
}

#[test]
fn snapshot_is_unaffected_by_later_writes_and_compaction() {
    let dir = three_segment_store();
    let (mut store, _) = load(dir.path()).unwrap();
    // Batch 8 deletes record 2 and overwrites record 3.
    commit(&mut store, 8, vec![Change { key: batch_key(2), value: None }, put(batch_key(3), "new")], None);
    let mut snapshot = store.freeze().unwrap();
    assert_eq!(snapshot.batch(), 8);
    // Compact the log, so that the snapshot's segments are deleted. Batches 9 to 15 overwrite records 1 to 7. The last
    // argument makes batch 15 complete a compaction that began with batch 9.
    for number in 9..=15 {
        commit(&mut store, number, vec![put(batch_key(number - 8), vec![9; 19_000])], (number == 15).then_some(9));
    }
    drop(store);
    assert!(!segments(dir.path()).contains(&1), "compaction must have deleted the first segment");
    let (entries, bytes) = read_snapshot(&mut *snapshot);
    let mut expected: Entries = [1, 4, 5, 6, 7].map(|number| (batch_key(number), vec![7; 19_000])).to_vec();
    expected.push((batch_key(3), b"new".to_vec()));
    expected.sort();
    assert_eq!(entries, expected);
    // A snapshot reads the log twice, so it reports each of the seven large values twice.
    assert_eq!(bytes % 2, 0, "both passes over the log must be throttled");
    assert!(bytes > 2 * 7 * 19_000);
}

#[test]
fn snapshot_is_rejected_between_a_write_and_its_sync() {
    let dir = one_segment_store();
    let (mut store, _) = load(dir.path()).unwrap();
    store.write(CLAIM, Batch { number: 7, changes: vec![put("a", "b")], rewritten_since: None }).unwrap();
    let error = store.freeze().unwrap_err();
    assert_eq!(error.to_string(), "a backup was rejected: the last batch is not synced yet");
    store.sync().unwrap();
    assert_eq!(store.freeze().unwrap().batch(), 7);
}

#[test]
fn snapshot_read_fails_if_its_last_batch_is_damaged() {
    let dir = one_segment_store();
    let (mut store, _) = load(dir.path()).unwrap();
    let mut snapshot = store.freeze().unwrap();
    // Overwrite batch 6, which takes one 512-byte sector, with zeros.
    let offset = batch_offset(6);
    let file = fs::File::options().write(true).open(segment_path(dir.path(), 1)).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[0; 512], offset as u64).unwrap();
    let error = snapshot.visit(&mut |_| Ok(()), &mut |_, _| Ok(())).unwrap_err();
    assert_eq!(error.to_string(), "damaged or unknown data at the log: batch 5 is the last that can be read, not 6");
}

#[test]
fn read_copy_changes_nothing_and_rejects_a_directory_in_use() {
    let dir = one_segment_store();
    let (store, expected) = load(dir.path()).unwrap();
    let read = || {
        let mut entries = Entries::new();
        EmbeddedStore::read_copy(dir.path(), &mut |key, value| {
            entries.push((key.to_vec(), value.to_vec()));
            Ok(())
        })
        .map(|()| entries)
    };
    assert!(matches!(read(), Err(StoreError::Locked { .. })));
    drop(store);
    let before = fs::read(segment_path(dir.path(), 1)).unwrap();
    assert_eq!(read().unwrap(), expected);
    assert_eq!(fs::read(segment_path(dir.path(), 1)).unwrap(), before);
    // A copy may lack the lock file, and reading must not create it.
    fs::remove_file(dir.path().join(directory::LOCK)).unwrap();
    assert_eq!(read().unwrap(), expected);
    assert!(!dir.path().join(directory::LOCK).exists());
    let empty = tempfile::tempdir().unwrap();
    let error = EmbeddedStore::read_copy(empty.path(), &mut |_, _| Ok(())).unwrap_err().to_string();
    assert!(error.ends_with(": no store found; check the path"), "{error}");
}
