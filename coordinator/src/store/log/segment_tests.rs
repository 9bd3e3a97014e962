//! A log of several segments: how they follow each other, and when the old ones go.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use super::{mark::Mark, tests::*, *};

#[test]
fn segments_follow_each_other_and_each_is_twice_as_long_up_to_the_bound() {
    let dir = tempfile::tempdir().unwrap();
    let options = EmbeddedOptions { segment_bytes: 4 << 20, ..EmbeddedOptions::new(dir.path()) };
    let mut store = EmbeddedStore::open(options).unwrap();
    store.load(&mut |_, _| Ok(())).unwrap();
    (1..=12).for_each(|number| write_large(&mut store, number, 900_000));
    drop(store);
    let lengths: Vec<_> =
        segments(dir.path()).iter().map(|n| fs::metadata(path_of(dir.path(), *n)).unwrap().len()).collect();
    assert_eq!(segments(dir.path()), [1, 2, 4, 8, 12]);
    assert_eq!(lengths, [1 << 20, 2 << 20, 4 << 20, 4 << 20, 4 << 20]);
    assert_eq!(batches(&load(dir.path()).unwrap().1), (1..=12).collect::<Vec<_>>());
}

/// Or a full disk would be met in the midst of a batch.
#[test]
fn a_batch_is_written_where_the_disk_has_given_all_the_room_before() {
    let dir = tempfile::tempdir().unwrap();
    let holes = |file: &fs::File| {
        let found = file.metadata().unwrap();
        found.len().saturating_sub(found.blocks() * 512)
    };
    for start in ["new", "loaded"] {
        let mut store = EmbeddedStore::open(EmbeddedOptions::new(dir.path())).unwrap();
        store.load(&mut |_, _| Ok(())).unwrap();
        let log = store.log.as_ref().unwrap();
        assert_eq!((log.current.file.metadata().unwrap().len(), holes(&log.current.file)), (1 << 20, 0), "{start}");
        assert_eq!(holes(&log.preallocator.take().unwrap().file), 0, "{start}, the next one");
    }
}

#[test]
fn a_batch_longer_than_a_segment_has_one_of_its_own() {
    let dir = filled();
    let (mut store, _) = load(dir.path()).unwrap();
    write_large(&mut store, 7, 300_000);
    write(&mut store, 8);
    drop(store);
    assert_eq!(segments(dir.path()), [1, 7, 8]);
    assert_eq!(fs::metadata(path_of(dir.path(), 7)).unwrap().len(), 305_152);
    assert_eq!(batches(&load(dir.path()).unwrap().1), [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn a_crash_between_two_segments_leaves_a_log_that_loads() {
    let dir = rolled();
    // The new segment was there, and the end of the old one was not yet written.
    let used = HEADER_BLOCK + 3 * 19_456;
    change_bytes(&path_of(dir.path(), 4), |bytes| bytes[used..].fill(0));
    change_bytes(&path_of(dir.path(), 7), |bytes| bytes[HEADER_BLOCK..].fill(0));
    mark(dir.path(), 6);
    let (mut store, entries) = load(dir.path()).unwrap();
    assert_eq!(batches(&entries), [1, 2, 3, 4, 5, 6]);
    write(&mut store, 7);
    drop(store);
    assert_eq!(batches(&load(dir.path()).unwrap().1), [1, 2, 3, 4, 5, 6, 7]);
}

#[test]
fn a_torn_batch_that_is_not_in_the_last_segment_is_damage() {
    let dir = rolled();
    let last = HEADER_BLOCK + 2 * 19_456;
    change_bytes(&path_of(dir.path(), 4), |bytes| bytes[last..].fill(0));
    mark(dir.path(), 0);
    let (path, next) = (path_of(dir.path(), 4), path_of(dir.path(), 7));
    let problem = format!("at byte {last}: batch 6 cannot be read, but {} follows", next.display());
    assert_eq!(refusal(dir.path()), format!("damaged or unknown data at {} {problem}", path.display()));
}

#[test]
fn segments_of_another_place_or_store_are_refused() {
    let dir = rolled();
    let (one, four) = (path_of(dir.path(), 1), path_of(dir.path(), 4));
    let spare = dir.path().join("spare");
    let swap = || {
        fs::rename(&one, &spare).unwrap();
        fs::rename(&four, &one).unwrap();
        fs::rename(&spare, &four).unwrap();
    };
    swap();
    let problem = "at byte 0: the segment of this name begins with batch 4";
    assert_eq!(refusal(dir.path()), format!("damaged or unknown data at {} {problem}", one.display()));
    swap();
    let other = rolled();
    fs::copy(path_of(other.path(), 4), &four).unwrap();
    let Mark::Batch(_) = mark::read(&other.path().join("MARK")) else { panic!("no mark") };
    assert!(refusal(dir.path()).contains("at byte 0: the segment belongs to store "));
    fs::copy(other.path().join("STORE"), dir.path().join("STORE")).unwrap();
    assert!(refusal(dir.path()).contains("00000000000000000001.seg at byte 0: the segment belongs to store "));
    let dir = rolled();
    change_bytes(&path_of(dir.path(), 4), |bytes| bytes.truncate(50_000));
    assert!(refusal(dir.path()).contains("at byte 50000: the file has 50000 bytes but was created with 65536"));
}

#[test]
fn a_file_that_somebody_made_longer_than_any_memory_is_refused_and_not_read() {
    let lengthen = |path: &Path| fs::File::options().write(true).open(path).unwrap().set_len(1 << 40).unwrap();
    let dir = rolled();
    lengthen(&path_of(dir.path(), 4));
    let problem = "at byte 65537: the file has more than the 65536 bytes it was created with";
    assert!(refusal(dir.path()).contains(problem), "{}", refusal(dir.path()));
    let dir = rolled();
    change_bytes(&path_of(dir.path(), 4), |bytes| bytes[0] ^= 1);
    lengthen(&path_of(dir.path(), 4));
    assert!(refusal(dir.path()).contains("00000000000000000004.seg at byte 0: "), "{}", refusal(dir.path()));
    lengthen(&dir.path().join("STORE"));
    assert!(refusal(dir.path()).contains("STORE: the file exceeds 65536 bytes"), "{}", refusal(dir.path()));
}

/// Writes everything of `rolled` again in batches 8..=14.
fn rewrite(store: &mut EmbeddedStore) {
    for number in 8..=14 {
        let since = (number == 14).then_some(8);
        commit(store, number, vec![put(own(number - 7), vec![9; 19_000])], since);
    }
}

#[test]
fn old_segments_go_when_everything_was_written_again_and_not_before() {
    let dir = rolled();
    let (mut store, _) = load(dir.path()).unwrap();
    let before = store.status.log_bytes();
    for number in 8..=13 {
        commit(&mut store, number, vec![put(own(number - 7), vec![9; 19_000])], None);
        assert!(segments(dir.path()).starts_with(&[1, 4, 7]), "{number}");
    }
    // The round began with batch 8, in the segment that begins with 7.
    commit(&mut store, 14, vec![put(own(7), vec![9; 19_000])], Some(8));
    assert!(store.status.log_bytes() < before + 4 * 19_456);
    drop(store);
    assert_eq!(segments(dir.path()), [7, 10, 13]);
    let (_, entries) = load(dir.path()).unwrap();
    assert_eq!(entries, (1..=7).map(|n| (own(n), vec![9; 19_000])).collect::<Vec<_>>());
}

#[test]
fn segments_that_a_crash_kept_from_being_removed_go_later_and_change_nothing() {
    let dir = rolled();
    let saved = tempfile::tempdir().unwrap();
    copy_tree(dir.path(), saved.path());
    let (mut store, _) = load(dir.path()).unwrap();
    rewrite(&mut store);
    drop(store);
    fs::copy(path_of(saved.path(), 4), path_of(dir.path(), 4)).unwrap();
    let (mut store, entries) = load(dir.path()).unwrap();
    assert_eq!(entries, (1..=7).map(|n| (own(n), vec![9; 19_000])).collect::<Vec<_>>());
    write(&mut store, 15);
    drop(store);
    assert_eq!(segments(dir.path()), [7, 10, 13]);
    // One that is not next to the others was put there by somebody.
    fs::copy(path_of(saved.path(), 1), path_of(dir.path(), 1)).unwrap();
    assert!(refusal(dir.path()).contains("/00000000000000000004.seg: the segment is missing"));
}

#[test]
fn the_first_segment_that_is_needed_is_missed_after_a_round_too() {
    let dir = rolled();
    let (mut store, _) = load(dir.path()).unwrap();
    rewrite(&mut store);
    drop(store);
    fs::remove_file(path_of(dir.path(), 7)).unwrap();
    assert!(refusal(dir.path()).contains("/00000000000000000007.seg: the segment is missing"));
}

#[test]
fn a_store_whose_directory_was_moved_away_touches_nothing_of_the_copy_in_its_place() {
    let place = tempfile::tempdir().unwrap();
    let (data, moved) = (place.path().join("data"), place.path().join("moved"));
    let (mut store, _) = load(&data).unwrap();
    (1..=3).for_each(|number| write_large(&mut store, number, 19_000));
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
    // It begins two segments, and gives up the first.
    (4..=9).for_each(|number| write_large(&mut store, number, 19_000));
    commit(&mut store, 10, vec![put(own(10), [7])], Some(7));
    drop(store);
    assert_eq!(content(&data), before);
    assert_eq!(batches(&load(&data).unwrap().1), [1, 2, 3]);
    assert_eq!(segments(&moved), [7]);
    assert_eq!(batches(&load(&moved).unwrap().1), [7, 8, 9, 10]);
}
