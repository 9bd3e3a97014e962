//! What a backup reads while the log goes on, and what is read of a copy.

use std::fs;

use super::{tests::*, *};
use crate::store::Change;

fn read(frozen: &mut dyn Snapshot) -> (Entries, usize) {
    let (mut entries, mut bytes) = (Entries::new(), 0);
    let mut pace = |read| {
        bytes += read;
        Ok(())
    };
    let mut visit = |key: &[u8], value: &[u8]| {
        entries.push((key.to_vec(), value.to_vec()));
        Ok(())
    };
    frozen.visit(&mut pace, &mut visit).unwrap();
    entries.sort();
    (entries, bytes)
}

#[test]
fn what_was_frozen_stays_as_it_was_whatever_happens_to_the_log() {
    let dir = rolled();
    let (mut store, _) = load(dir.path()).unwrap();
    commit(&mut store, 8, vec![Change { key: own(2), value: None }, put(own(3), "new")], None);
    let mut frozen = store.freeze().unwrap();
    assert_eq!(frozen.batch(), 8);
    // Everything is put again, so that the segments it reads are removed.
    for number in 9..=15 {
        commit(&mut store, number, vec![put(own(number - 8), vec![9; 19_000])], (number == 15).then_some(9));
    }
    drop(store);
    assert!(!segments(dir.path()).contains(&1), "the first segment is gone");
    let (entries, bytes) = read(&mut *frozen);
    let mut expected: Entries = [1, 4, 5, 6, 7].map(|n| (own(n), vec![7; 19_000])).to_vec();
    expected.push((own(3), b"new".to_vec()));
    expected.sort();
    assert_eq!(entries, expected);
    assert_eq!(bytes % 2, 0, "it reads the log twice, and is asked to wait for all of it");
    assert!(bytes > 2 * 7 * 19_000);
}

#[test]
fn nothing_is_frozen_between_a_write_and_its_sync() {
    let dir = filled();
    let (mut store, _) = load(dir.path()).unwrap();
    store.write(CLAIM, Batch { number: 7, changes: vec![put("a", "b")], rewritten_since: None }).unwrap();
    let refused = store.freeze().unwrap_err();
    assert_eq!(refused.to_string(), "a backup was rejected: the last batch is not synced yet");
    store.sync().unwrap();
    assert_eq!(store.freeze().unwrap().batch(), 7);
}

#[test]
fn a_frozen_log_that_is_damaged_meanwhile_is_not_whole() {
    let dir = filled();
    let (mut store, _) = load(dir.path()).unwrap();
    let mut frozen = store.freeze().unwrap();
    let at = place_of(6);
    let file = fs::File::options().write(true).open(path_of(dir.path(), 1)).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[0; 512], at as u64).unwrap();
    let refused = frozen.visit(&mut |_| Ok(()), &mut |_, _| Ok(())).unwrap_err();
    assert_eq!(refused.to_string(), "damaged or unknown data at the log: batch 5 is the last that can be read, not 6");
}

#[test]
fn a_copy_is_read_without_a_change_and_never_while_it_is_served() {
    let dir = filled();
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
    let before = fs::read(path_of(dir.path(), 1)).unwrap();
    assert_eq!(read().unwrap(), expected);
    assert_eq!(fs::read(path_of(dir.path(), 1)).unwrap(), before);
    fs::remove_file(dir.path().join(directory::LOCK)).unwrap();
    assert_eq!(read().unwrap(), expected);
    assert!(!dir.path().join(directory::LOCK).exists());
    let empty = tempfile::tempdir().unwrap();
    let refused = EmbeddedStore::read_copy(empty.path(), &mut |_, _| Ok(())).unwrap_err().to_string();
    assert!(refused.ends_with(": no store found; check the path"), "{refused}");
}
