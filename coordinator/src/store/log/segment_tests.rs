//! Tests of a write-ahead log with several segment files: rolling to a new one, and deleting old ones after a
//! compaction. The helpers are in `tests.rs`.
//!
//! A segment is named after its first batch. Most tests start from `three_segment_store`, which has three segments of
//! 65,536 bytes: segment 1 with batches 1 to 3, segment 4 with batches 4 to 6, and segment 7 with batch 7. Each batch
//! puts one value of 19,000 bytes, and takes 19,456 bytes with its header and its padding to whole 512-byte sectors.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::{mark::Mark, tests::*, *};

#[test]
fn segment_size_doubles_up_to_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let options = EmbeddedOptions { segment_bytes: 4 << 20, ..EmbeddedOptions::new(dir.path()) };
    let mut store = EmbeddedStore::open(options).unwrap();
    store.load(&mut |_, _| Ok(())).unwrap();
    (1..=12).for_each(|number| commit_sized(&mut store, number, 900_000));
    drop(store);
    let lengths: Vec<_> = segments(dir.path())
        .iter()
        .map(|number| fs::metadata(segment_path(dir.path(), *number)).unwrap().len())
        .collect();
    // Segments of 1, 2 and 4 MiB hold one, two and four of these batches.
    assert_eq!(segments(dir.path()), [1, 2, 4, 8, 12]);
    assert_eq!(lengths, [1 << 20, 2 << 20, 4 << 20, 4 << 20, 4 << 20]);
    assert_eq!(stored_batches(&load(dir.path()).unwrap().1), (1..=12).collect::<Vec<_>>());
}

/// With a sparse file, the disk could fill up in the middle of a batch.
#[test]
fn segments_are_fully_allocated_before_a_batch_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let unallocated_bytes = |file: &fs::File| {
        let metadata = file.metadata().unwrap();
        metadata.len().saturating_sub(metadata.blocks() * 512)
    };
    for start in ["new", "loaded"] {
        let mut store = EmbeddedStore::open(EmbeddedOptions::new(dir.path())).unwrap();
        store.load(&mut |_, _| Ok(())).unwrap();
        let log = store.log.as_ref().unwrap();
        assert_eq!(
            (log.current.file.metadata().unwrap().len(), unallocated_bytes(&log.current.file)),
            (1 << 20, 0),
            "{start}"
        );
        assert_eq!(unallocated_bytes(&log.preallocator.take().unwrap().file), 0, "{start}: the preallocated segment");
    }
}

#[test]
fn oversized_batch_gets_its_own_segment() {
    let dir = one_segment_store();
    let (mut store, _) = load(dir.path()).unwrap();
    commit_sized(&mut store, 7, 300_000);
    commit_small(&mut store, 8);
    drop(store);
    assert_eq!(segments(dir.path()), [1, 7, 8]);
    // The segment's header (4,096 bytes), the padded batch (300,544) and the record that closes a segment (512).
    assert_eq!(fs::metadata(segment_path(dir.path(), 7)).unwrap().len(), 305_152);
    assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn log_loads_after_a_crash_during_a_segment_roll() {
    let dir = three_segment_store();
    // Simulate a crash after segment 7 was created, but before segment 4 got the record that closes it. Erase that
    // record, which follows the three batches, and erase batch 7.
    let used = HEADER_BLOCK + 3 * 19_456;
    edit_file(&segment_path(dir.path(), 4), |bytes| bytes[used..].fill(0));
    edit_file(&segment_path(dir.path(), 7), |bytes| bytes[HEADER_BLOCK..].fill(0));
    // The `MARK` file names a batch that is known to be synced. Lower it, because batch 7 was never written.
    write_mark(dir.path(), 6);
    let (mut store, entries) = load(dir.path()).unwrap();
    assert_eq!(stored_batches(&entries), [1, 2, 3, 4, 5, 6]);
    commit_small(&mut store, 7);
    drop(store);
    assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn a_torn_batch_that_is_not_in_the_last_segment_is_damage() {
    let dir = three_segment_store();
    // Erase batch 6, the last of segment 4. Also reset the `MARK` file, so that it cannot be what reveals the loss.
    let last = HEADER_BLOCK + 2 * 19_456;
    edit_file(&segment_path(dir.path(), 4), |bytes| bytes[last..].fill(0));
    write_mark(dir.path(), 0);
    let path = segment_path(dir.path(), 4);
    let next = segment_path(dir.path(), 7);
    let problem = format!("at byte {last}: batch 6 cannot be read, but {} follows", next.display());
    assert_eq!(load_error(dir.path()), format!("damaged or unknown data at {} {problem}", path.display()));
}

#[test]
fn swapped_foreign_or_truncated_segments_are_rejected() {
    let dir = three_segment_store();
    let first_segment = segment_path(dir.path(), 1);
    let second_segment = segment_path(dir.path(), 4);
    let spare = dir.path().join("spare");
    // Case 1: two segments have each other's names.
    let swap = || {
        fs::rename(&first_segment, &spare).unwrap();
        fs::rename(&second_segment, &first_segment).unwrap();
        fs::rename(&spare, &second_segment).unwrap();
    };
    swap();
    let problem = "at byte 0: the segment of this name begins with batch 4";
    assert_eq!(load_error(dir.path()), format!("damaged or unknown data at {} {problem}", first_segment.display()));
    swap();
    // Case 2: one segment comes from another store.
    let other = three_segment_store();
    fs::copy(segment_path(other.path(), 4), &second_segment).unwrap();
    // This only checks that the other store has a valid `MARK` file.
    let Mark::Batch(_) = mark::read(&other.path().join("MARK")) else { panic!("no mark") };
    assert!(load_error(dir.path()).contains("at byte 0: the segment belongs to store "));
    // Case 3: the identity file `STORE` comes from that store too, which makes segment 1 the foreign one.
    fs::copy(other.path().join("STORE"), dir.path().join("STORE")).unwrap();
    assert!(load_error(dir.path()).contains("00000000000000000001.seg at byte 0: the segment belongs to store "));
    // Case 4: a segment is truncated.
    let dir = three_segment_store();
    edit_file(&segment_path(dir.path(), 4), |bytes| bytes.truncate(50_000));
    assert!(load_error(dir.path()).contains("at byte 50000: the file has 50000 bytes but was created with 65536"));
}

#[test]
fn file_larger_than_memory_is_rejected_without_reading_it() {
    // Extends a file to a sparse 1 TiB. It is applied to an intact segment, to a segment with a corrupt header, and to
    // the identity file `STORE`.
    let lengthen = |path: &Path| fs::File::options().write(true).open(path).unwrap().set_len(1 << 40).unwrap();
    let dir = three_segment_store();
    lengthen(&segment_path(dir.path(), 4));
    let problem = "at byte 65537: the file has more than the 65536 bytes it was created with";
    assert!(load_error(dir.path()).contains(problem), "{}", load_error(dir.path()));
    let dir = three_segment_store();
    edit_file(&segment_path(dir.path(), 4), |bytes| bytes[0] ^= 1);
    lengthen(&segment_path(dir.path(), 4));
    assert!(load_error(dir.path()).contains("00000000000000000004.seg at byte 0: "), "{}", load_error(dir.path()));
    lengthen(&dir.path().join("STORE"));
    assert!(load_error(dir.path()).contains("STORE: the file exceeds 65536 bytes"), "{}", load_error(dir.path()));
}

/// Compacts a `three_segment_store` by putting each of its records again, in batches 8 to 14.
fn compact(store: &mut EmbeddedStore) {
    for number in 8..=14 {
        // The last batch completes the compaction, and names the batch with which it began.
        let since = (number == 14).then_some(8);
        commit(store, number, vec![put(batch_key(number - 7), vec![9; 19_000])], since);
    }
}

#[test]
fn old_segments_are_deleted_only_after_compaction_completes() {
    let dir = three_segment_store();
    let (mut store, _) = load(dir.path()).unwrap();
    let before = store.status.log_bytes();
    for number in 8..=13 {
        commit(&mut store, number, vec![put(batch_key(number - 7), vec![9; 19_000])], None);
        assert!(segments(dir.path()).starts_with(&[1, 4, 7]), "{number}");
    }
    // The compaction began with batch 8, which is in the segment that starts with batch 7.
    commit(&mut store, 14, vec![put(batch_key(7), vec![9; 19_000])], Some(8));
    // Seven batches were added, but the six in segments 1 and 4 no longer count.
    assert!(store.status.log_bytes() < before + 4 * 19_456);
    drop(store);
    assert_eq!(segments(dir.path()), [7, 10, 13]);
    let (_, entries) = load(dir.path()).unwrap();
    assert_eq!(entries, (1..=7).map(|number| (batch_key(number), vec![9; 19_000])).collect::<Vec<_>>());
}

#[test]
fn obsolete_segments_left_by_a_crash_are_harmless_and_deleted_later() {
    let dir = three_segment_store();
    let saved = tempfile::tempdir().unwrap();
    copy_tree(dir.path(), saved.path());
    let (mut store, _) = load(dir.path()).unwrap();
    compact(&mut store);
    drop(store);
    // Restore segment 4, as if a crash had come after the deletion of segment 1.
    fs::copy(segment_path(saved.path(), 4), segment_path(dir.path(), 4)).unwrap();
    let (mut store, entries) = load(dir.path()).unwrap();
    assert_eq!(entries, (1..=7).map(|number| (batch_key(number), vec![9; 19_000])).collect::<Vec<_>>());
    commit_small(&mut store, 15);
    drop(store);
    assert_eq!(segments(dir.path()), [7, 10, 13]);
    // A crash cannot leave a gap, because segments are deleted oldest first. A gap is therefore rejected.
    fs::copy(segment_path(saved.path(), 1), segment_path(dir.path(), 1)).unwrap();
    assert!(load_error(dir.path()).contains("/00000000000000000004.seg: the segment is missing"));
}

#[test]
fn missing_oldest_segment_is_detected_after_a_compaction() {
    let dir = three_segment_store();
    let (mut store, _) = load(dir.path()).unwrap();
    compact(&mut store);
    drop(store);
    fs::remove_file(segment_path(dir.path(), 7)).unwrap();
    assert!(load_error(dir.path()).contains("/00000000000000000007.seg: the segment is missing"));
}

#[test]
fn running_store_does_not_modify_a_copy_that_replaces_its_directory() {
    let parent = tempfile::tempdir().unwrap();
    let data = parent.path().join("data");
    let moved = parent.path().join("moved");
    let (mut store, _) = load(&data).unwrap();
    (1..=3).for_each(|number| commit_sized(&mut store, number, 19_000));
    fs::rename(&data, &moved).unwrap();
    copy_tree(&moved, &data);
    let content = |dir: &Path| -> Vec<(PathBuf, Vec<u8>)> {
        let log = dir.join("log");
        let files = fs::read_dir(&log).unwrap().map(|entry| entry.unwrap().path());
        let mut files: Vec<_> =
            files.map(|path| (path.strip_prefix(dir).unwrap().to_owned(), fs::read(&path).unwrap())).collect();
        files.push(("MARK".into(), fs::read(dir.join("MARK")).unwrap()));
        files.sort();
        files
    };
    let before = content(&data);
    // The running store still writes to `moved`. It starts segments 4 and 7. Batch 10 then reports a completed
    // compaction that began with batch 7, so the store deletes segments 1 and 4.
    (4..=9).for_each(|number| commit_sized(&mut store, number, 19_000));
    commit(&mut store, 10, vec![put(batch_key(10), [7])], Some(7));
    drop(store);
    assert_eq!(content(&data), before);
    assert_eq!(stored_batches(&load(&data).unwrap().1), [1, 2, 3]);
    assert_eq!(segments(&moved), [7]);
    assert_eq!(stored_batches(&load(&moved).unwrap().1), [7, 8, 9, 10]);
}
