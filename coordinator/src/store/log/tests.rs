//! Tests of recovery from intact, torn, corrupt and foreign data directories, and the helpers for all tests of the
//! write-ahead log. A data directory contains:
//!
//! - `log/`: the segment files, each named after its first batch, and `next`, a file preallocated for the next segment.
//! - `STORE`: the store's id and the secret key of its checksums. It is first written as `STORE.unfinished`.
//! - `MARK`: the number of a batch that is known to be synced. Recovery fails if the log ends before that batch.
//! - `LOCK`: the file that a running store locks.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
};

use ratified_protocol::LoadNonce;
use tempfile::TempDir;
use uuid::Uuid;

use super::{mark::Mark, *};
use crate::store::Change;

/// The interval between updates of `MARK`. It is so long that only the first sync and the shutdown write the file.
pub(super) const WEEK: Duration = Duration::from_secs(604_800);
pub(super) const SEGMENT_BYTES: u64 = 65_536;
/// A fencing token, which every write must pass but this store ignores.
pub(super) const CLAIM: Claim = Claim { load_count: 1, nonce: LoadNonce::new(Uuid::nil()) };

pub(super) type Entries = Vec<(Vec<u8>, Vec<u8>)>;

pub(super) fn open(dir: &Path) -> Result<EmbeddedStore, StoreError> {
    EmbeddedStore::open(EmbeddedOptions {
        mark_interval: WEEK,
        segment_bytes: SEGMENT_BYTES,
        ..EmbeddedOptions::new(dir)
    })
}

/// Opens and loads a store, and returns it with its records.
pub(super) fn load(dir: &Path) -> Result<(EmbeddedStore, Entries), StoreError> {
    let mut store = open(dir)?;
    let mut entries = Vec::new();
    store.load(&mut |key, value| {
        entries.push((key.to_vec(), value.to_vec()));
        Ok(())
    })?;
    Ok((store, entries))
}

pub(super) fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Change {
    Change { key: key.into(), value: Some(value.into()) }
}

/// Writes and syncs a batch. `rewritten_since` is `Some(n)` if it completes a compaction that began with batch `n`.
pub(super) fn commit(store: &mut EmbeddedStore, number: u64, changes: Vec<Change>, rewritten_since: Option<u64>) {
    store.write(CLAIM, Batch { number, changes, rewritten_since }).unwrap();
    store.sync().unwrap();
}

/// Commits a batch that takes one sector, and puts one record under `batch_key(number)`.
pub(super) fn commit_small(store: &mut EmbeddedStore, number: u64) {
    commit_sized(store, number, 20);
}

/// Commits a batch that puts a value of `bytes` under `batch_key(number)`.
pub(super) fn commit_sized(store: &mut EmbeddedStore, number: u64, bytes: usize) {
    commit(store, number, vec![put(batch_key(number), vec![7; bytes])], None);
}

/// Returns the key by which a test recognizes the batch with this number.
pub(super) fn batch_key(number: u64) -> Vec<u8> {
    format!("client-{number}").into_bytes()
}

/// Returns the numbers of the batches whose `batch_key` is among the entries.
pub(super) fn stored_batches(entries: &Entries) -> Vec<u64> {
    (1..100).filter(|number| entries.iter().any(|(key, _)| *key == batch_key(*number))).collect()
}

/// Creates a data directory with batches 1 to 6 in one segment.
pub(super) fn one_segment_store() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, _) = load(dir.path()).unwrap();
    (1..=6).for_each(|number| commit_small(&mut store, number));
    dir
}

/// Creates a data directory with three segments, which hold batches 1 to 3, 4 to 6, and 7.
pub(super) fn three_segment_store() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, _) = load(dir.path()).unwrap();
    (1..=7).for_each(|number| commit_sized(&mut store, number, 19_000));
    drop(store);
    assert_eq!(segments(dir.path()), [1, 4, 7]);
    dir
}

pub(super) fn segment_path(dir: &Path, first: u64) -> PathBuf {
    dir.join(LOG).join(segment::file_name(first))
}

/// Returns the first batch of each segment.
pub(super) fn segments(dir: &Path) -> Vec<u64> {
    let names = files::list_names(&dir.join(LOG)).unwrap();
    names.iter().filter_map(|name| segment::parse_name(name)).collect()
}

/// Returns the offset of a segment's `nth` batch, counting from 1, if each batch takes one sector.
pub(super) fn batch_offset(nth: usize) -> usize {
    HEADER_BLOCK + (nth - 1) * SECTOR
}

/// Returns the message of a load that must fail.
pub(super) fn load_error(dir: &Path) -> String {
    load(dir).map(|(_, entries)| stored_batches(&entries)).unwrap_err().to_string()
}

/// Overwrites `MARK`, so that recovery takes only the batches up to `batch` as acknowledged.
pub(super) fn write_mark(dir: &Path, batch: u64) {
    MarkWriter::new(files::create(&dir.join("MARK")).unwrap(), WEEK).write_now(batch).unwrap();
}

pub(super) fn edit_file(path: &Path, edit: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    edit(&mut bytes);
    fs::write(path, bytes).unwrap();
}

pub(super) fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_tree(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[test]
fn synced_batches_are_reloaded_from_owner_only_files() {
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path().join("data");
    let (mut store, entries) = load(&dir).unwrap();
    assert_eq!(entries, []);
    (1..=6).for_each(|number| commit_small(&mut store, number));
    drop(store);
    let (store, entries) = load(&dir).unwrap();
    assert_eq!(stored_batches(&entries), [1, 2, 3, 4, 5, 6]);
    // Wait until the background thread has allocated `log/next`, so that the listing below is stable.
    let _ = store.log.as_ref().unwrap().preallocator.take().unwrap();
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let names = |dir: &Path| files::list_names(dir).unwrap();
    assert_eq!(names(&dir), ["LOCK", "MARK", "STORE", "log"].map(PathBuf::from));
    assert_eq!(names(&dir.join("log")), ["00000000000000000001.seg", "next"].map(PathBuf::from));
    for name in ["LOCK", "MARK", "STORE", "log/00000000000000000001.seg", "log/next"] {
        assert_eq!(mode(&dir.join(name)), 0o600, "{name}");
    }
    assert_eq!((mode(&dir), mode(&dir.join("log"))), (0o700, 0o700));
    assert_eq!(fs::metadata(segment_path(&dir, 1)).unwrap().len(), 65_536, "the segment must be fully allocated");
}

#[test]
fn load_changes_nothing_if_the_visitor_rejects_a_record() {
    let dir = one_segment_store();
    let log = dir.path().join("log");
    let path = segment_path(dir.path(), 1);
    let before = (files::list_names(&log).unwrap(), fs::read(&path).unwrap(), fs::metadata(&path).unwrap().ino());
    let mut store = open(dir.path()).unwrap();
    let error = store.load(&mut |_, _| Err(StoreError::damaged("a record", "it contradicts another"))).unwrap_err();
    assert_eq!(error.to_string(), "damaged or unknown data at a record: it contradicts another");
    drop(store);
    let after = (files::list_names(&log).unwrap(), fs::read(&path).unwrap(), fs::metadata(&path).unwrap().ino());
    assert!(after == before, "{:?}", after.0);
    assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1, 2, 3, 4, 5, 6]);
}

/// Recovery replaces the last segment with a synced copy, because its contents may so far be only in the page cache.
#[test]
fn load_continues_in_a_synced_copy_of_the_last_segment() {
    let dir = three_segment_store();
    let inodes = || [1, 4, 7].map(|first| fs::metadata(segment_path(dir.path(), first)).unwrap().ino());
    let old_file = fs::File::open(segment_path(dir.path(), 7)).unwrap();
    let before = inodes();
    let (mut store, _) = load(dir.path()).unwrap();
    let after = inodes();
    assert_eq!(after[..2], before[..2], "closed segments are already durable and must not be copied");
    assert_ne!(after[2], before[2]);
    // The old file has no name any more, so read it through its descriptor. A new batch must not change it.
    let read_old = || {
        let mut bytes = vec![0; usize::try_from(old_file.metadata().unwrap().len()).unwrap()];
        std::os::unix::fs::FileExt::read_exact_at(&old_file, &mut bytes, 0).unwrap();
        bytes
    };
    let old = read_old();
    commit_small(&mut store, 8);
    assert_eq!(read_old(), old);
}

#[test]
fn deleted_record_stays_deleted_after_a_reload() {
    let dir = one_segment_store();
    let (mut store, _) = load(dir.path()).unwrap();
    commit(&mut store, 7, vec![Change { key: batch_key(2), value: None }], None);
    drop(store);
    assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1, 3, 4, 5, 6]);
}

#[test]
fn records_are_visited_in_the_order_of_keys_with_their_last_values() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, _) = load(dir.path()).unwrap();
    commit(&mut store, 1, vec![put("b", "1"), put("a", "2"), put("\x01", "3")], None);
    commit(&mut store, 2, vec![put("b", "4")], None);
    drop(store);
    let expected = [("\x01", "3"), ("a", "2"), ("b", "4")].map(|(k, v)| (k.as_bytes().to_vec(), v.as_bytes().to_vec()));
    assert_eq!(load(dir.path()).unwrap().1, expected);
}

#[test]
fn out_of_sequence_batch_is_rejected() {
    let dir = one_segment_store();
    let (mut store, _) = load(dir.path()).unwrap();
    let error = store.write(CLAIM, Batch { number: 9, ..Batch::default() }).unwrap_err();
    assert_eq!(error.to_string(), "write was rejected: batch 9 does not follow batch 6");
}

#[test]
fn second_open_is_rejected_until_the_first_store_is_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let first = open(dir.path()).unwrap();
    let error = open(dir.path()).unwrap_err();
    assert!(matches!(&error, StoreError::Locked { path } if path == dir.path()), "{error}");
    drop(first);
    assert!(open(dir.path()).is_ok());
}

#[test]
fn torn_tail_is_discarded_and_earlier_batches_are_kept() {
    let dir = one_segment_store();
    let path = segment_path(dir.path(), 1);
    // Simulate a torn tail, a last batch that a crash left incomplete: put a fragment of batch 1 where batch 7 belongs.
    edit_file(&path, |bytes| bytes.copy_within(batch_offset(1)..batch_offset(1) + 300, batch_offset(7) + 100));
    let (mut store, entries) = load(dir.path()).unwrap();
    assert_eq!(stored_batches(&entries), [1, 2, 3, 4, 5, 6]);
    assert!(fs::read(&path).unwrap()[batch_offset(7)..].iter().all(|byte| *byte == 0), "the torn tail must be zeroed");
    commit_small(&mut store, 7);
    drop(store);
    assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1, 2, 3, 4, 5, 6, 7]);
}

/// The sectors of one batch reach the disk in any order.
#[test]
fn last_batch_with_missing_sectors_is_discarded_unless_it_was_acknowledged() {
    // Batch 2 takes 20,480 bytes. It loses its first sector, eight in the middle, its last sector, or nearly all.
    for lost in [0..512, 8192..12_288, 19_968..20_480, 0..20_000] {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, _) = load(dir.path()).unwrap();
        commit_small(&mut store, 1);
        commit_sized(&mut store, 2, 20_000);
        drop(store);
        let start = batch_offset(2);
        edit_file(&segment_path(dir.path(), 1), |bytes| bytes[start + lost.start..start + lost.end].fill(0));
        let expected =
            "acknowledged data is missing: the store ends at batch 1, but batch 2 had been synced; nothing was changed";
        assert_eq!(load_error(dir.path()), expected, "{lost:?}");
        // If `MARK` does not show that batch 2 was synced, the same damage is only a torn tail.
        write_mark(dir.path(), 1);
        assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1], "{lost:?}");
    }
}

#[test]
fn damage_in_the_middle_is_rejected_with_its_offset_and_changes_nothing() {
    let dir = one_segment_store();
    let path = segment_path(dir.path(), 1);
    let original = fs::read(&path).unwrap();
    for (offset, text) in [
        // Each case corrupts one byte. Byte 90 of a batch is in its changes, and byte 56 is in the hash that chains it
        // to the previous batch. Byte 3 of the file is in the segment's header. Batch 3 starts at 4,096 + 2 * 512.
        (batch_offset(3) + 90, "at byte 5120: batch 3 cannot be read, but batch 4 follows at byte 5632"),
        (batch_offset(3) + 56, "at byte 5120: batch 3 lies where batch 3 is expected"),
        (3, "at byte 0: the segment header is corrupt"),
    ] {
        let mut damaged = original.clone();
        damaged[offset] ^= 0x40;
        fs::write(&path, &damaged).unwrap();
        write_mark(dir.path(), 0);
        assert_eq!(load_error(dir.path()), format!("damaged or unknown data at {} {text}", path.display()));
        assert_eq!(fs::read(&path).unwrap(), damaged);
    }
    fs::write(&path, &original).unwrap();
    assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1, 2, 3, 4, 5, 6]);
}

#[test]
fn mark_is_exact_after_a_clean_shutdown_and_an_unreadable_mark_is_ignored() {
    let dir = one_segment_store();
    assert_eq!(mark::read(&dir.path().join("MARK")), Mark::Batch(6));
    write_mark(dir.path(), 9);
    assert!(load_error(dir.path()).contains("ends at batch 6, but batch 9"));
    fs::write(dir.path().join("MARK"), b"nonsense").unwrap();
    assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1, 2, 3, 4, 5, 6]);
    fs::remove_file(dir.path().join("MARK")).unwrap();
    assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1, 2, 3, 4, 5, 6]);
}

/// `MARK` is deleted too. It would reveal the loss, but recovery must not depend on it.
#[test]
fn missing_file_is_reported_instead_of_starting_empty() {
    const REMEDY: &str = "copy it from an intact copy of this store, or restore a backup";
    // Each case has the path to delete, and the path and the problem that the error must name. `log/*` means that the
    // directory is emptied.
    for (deleted, place, problem) in [
        ("STORE", "STORE", format!("the file is missing although a log exists; {REMEDY}")),
        ("log", "log", format!("the segment directory is missing; {REMEDY}")),
        ("log/*", "log", "no segments found; restore a backup".to_owned()),
        ("log/00000000000000000001.seg", "log/00000000000000000001.seg", format!("the segment is missing; {REMEDY}")),
        ("log/00000000000000000004.seg", "log/00000000000000000004.seg", format!("the segment is missing; {REMEDY}")),
        ("log/00000000000000000007.seg", "log/00000000000000000007.seg", format!("the segment is missing; {REMEDY}")),
    ] {
        let dir = three_segment_store();
        fs::remove_file(dir.path().join("MARK")).unwrap();
        let path = dir.path().join(deleted.trim_end_matches("/*"));
        if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }.unwrap();
        if deleted.ends_with('*') {
            fs::create_dir(&path).unwrap();
        }
        let place = dir.path().join(place);
        assert_eq!(
            load_error(dir.path()),
            format!("damaged or unknown data at {}: {problem}", place.display()),
            "{deleted}"
        );
    }
    // The same holds for a store with one segment.
    for deleted in ["STORE", "log/00000000000000000001.seg"] {
        let dir = one_segment_store();
        fs::remove_file(dir.path().join("MARK")).unwrap();
        fs::remove_file(dir.path().join(deleted)).unwrap();
        assert!(load_error(dir.path()).contains("restore a backup"), "{deleted}");
    }
    let dir = one_segment_store();
    fs::remove_file(dir.path().join("STORE")).unwrap();
    fs::remove_dir_all(dir.path().join("log")).unwrap();
    assert!(
        load_error(dir.path()).contains("/STORE: the file is missing"),
        "MARK alone must show that a store existed"
    );
}

#[test]
fn unexpected_entry_in_the_segment_directory_is_reported() {
    for stray in ["stray", "1.seg", "00000000000000000009.seg", "next"] {
        let dir = one_segment_store();
        let path = dir.path().join("log").join(stray);
        let _ = fs::remove_file(&path);
        fs::create_dir(&path).unwrap();
        let problem = "unexpected entry in the segment directory; move it elsewhere";
        assert_eq!(load_error(dir.path()), format!("damaged or unknown data at {}: {problem}", path.display()));
    }
    let dir = one_segment_store();
    let path = dir.path().join("log/notes.txt");
    fs::write(&path, "mine").unwrap();
    assert!(load_error(dir.path()).contains(&path.display().to_string()));
    assert_eq!(fs::read(&path).unwrap(), b"mine");
}

#[test]
fn pipe_or_directory_in_place_of_a_file_is_reported_without_blocking() {
    for name in ["STORE", "MARK", "LOCK", "STORE.unfinished"] {
        let dir = one_segment_store();
        let path = dir.path().join(name);
        let _ = fs::remove_file(&path);
        let status = std::process::Command::new("mkfifo").arg(&path).status().unwrap();
        assert!(status.success());
        let problem = "not a regular file, but the store needs this name; move it out of the data directory";
        assert_eq!(load_error(dir.path()), format!("damaged or unknown data at {}: {problem}", path.display()));
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        assert_eq!(load_error(dir.path()), format!("damaged or unknown data at {}: {problem}", path.display()));
    }
}

#[test]
fn foreign_directory_is_rejected_and_left_unchanged() {
    for (found, is_dir) in [("photos", true), ("store", true), ("log", true), ("STORE.unfinished", false)] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(found);
        if is_dir {
            fs::create_dir(&path).unwrap()
        } else {
            fs::write(&path, "mine").unwrap()
        }
        let expected = format!(
            "{} is not a Ratified data directory: it contains {found}; set data_dir to an existing store or an empty \
             directory",
            dir.path().display()
        );
        assert_eq!(open(dir.path()).unwrap_err().to_string(), expected);
        assert_eq!(files::list_names(dir.path()).unwrap(), [PathBuf::from(found)], "not even LOCK may be created");
    }
    // If `LOCK` exists already, the load rejects the directory and creates no other file.
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("LOCK"), "").unwrap();
    fs::write(dir.path().join("photo"), "mine").unwrap();
    assert!(load_error(dir.path()).contains("it contains photo"));
    assert_eq!(files::list_names(dir.path()).unwrap(), ["LOCK", "photo"].map(PathBuf::from));
}

#[test]
fn damaged_or_newer_identity_file_is_rejected() {
    let dir = one_segment_store();
    let path = dir.path().join("STORE");
    let original = fs::read(&path).unwrap();
    for (offset, problem) in [
        // Byte 30 is in the secret key, and byte 4 is in the format version.
        (30, "the file is corrupt; restore a backup"),
        (4, "format 5 is not supported (this build reads 1); upgrade ratifyd"),
    ] {
        let mut bytes = original.clone();
        bytes[offset] ^= 4;
        fs::write(&path, bytes).unwrap();
        assert_eq!(load_error(dir.path()), format!("damaged or unknown data at {}: {problem}", path.display()));
    }
}

#[test]
fn leftovers_of_an_interrupted_first_start_are_accepted_unless_they_hold_a_batch() {
    let dir = one_segment_store();
    let with_batches = fs::read(segment_path(dir.path(), 1)).unwrap();
    // The segment's header, padded with zeros to `SEGMENT_BYTES`. Each case below leaves one file, but no `STORE`.
    let without_batches = [&with_batches[..HEADER_BLOCK], &vec![0; 61_440]].concat();
    for (name, content) in [
        ("LOCK", &b""[..]),
        ("STORE.unfinished", b"RS"),
        ("log/next", b"\0\0"),
        ("log/00000000000000000001.seg", &without_batches),
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("LOCK"), "").unwrap();
        fs::create_dir(dir.path().join("log")).unwrap();
        fs::write(dir.path().join(name), content).unwrap();
        let (mut store, entries) = load(dir.path()).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(entries, []);
        commit_small(&mut store, 1);
        drop(store);
        assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1], "{name}");
    }
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("LOCK"), "").unwrap();
    fs::create_dir(dir.path().join("log")).unwrap();
    fs::write(segment_path(dir.path(), 1), with_batches).unwrap();
    assert!(load_error(dir.path()).contains("/STORE: the file is missing although a log exists"));
}

/// A client chooses the bytes of its payload, and can make them look like a batch. Recovery must not accept them as
/// one. Their checksum is wrong, because the client does not know the store's secret key.
#[test]
fn payload_cannot_forge_a_batch_or_a_header() {
    // Forge a batch 3 and a segment header under a guessed key.
    let mut batch = Vec::new();
    let position = BatchPosition { number: 3, ..BatchPosition::default() };
    format::encode_batch(&Key::new([1; 16]), &position, &[put("client-99", "x")], &mut batch);
    let header = SegmentHeader { cluster_id: Uuid::nil(), first: 1, bytes: SEGMENT_BYTES, chain: Chain::default() };
    let block = format::encode_header(&Key::new([1; 16]), &header);
    // Find the offset of a value within its batch, to align the payload with a sector as a real batch would be.
    let mut probe = Vec::new();
    format::encode_batch(&Key::new([1; 16]), &position, &[put(batch_key(2), [7])], &mut probe);
    let start = probe.iter().rposition(|byte| *byte != 0).unwrap();
    // The last two payloads are magic numbers: the start of a batch, and the trailer in an earlier release's journal.
    for payload in [batch.as_slice(), &block, b"RBAT\x01\0\0\0", b"FJL\x03"] {
        let mut value = vec![0; SECTOR - start];
        value.extend(payload.iter().copied().cycle().take(4096 + payload.len()));
        let dir = tempfile::tempdir().unwrap();
        let (mut store, _) = load(dir.path()).unwrap();
        commit_small(&mut store, 1);
        commit(&mut store, 2, vec![put(batch_key(2), value)], None);
        drop(store);
        let written = fs::read(segment_path(dir.path(), 1)).unwrap();
        // The payload lies inside batch 2, exactly at the start of its second sector.
        assert!(written[batch_offset(3)..].starts_with(payload));
        assert_eq!(stored_batches(&load(dir.path()).unwrap().1), [1, 2]);
        // Erase the first sector of batch 2. Recovery then searches the later sectors for a valid batch.
        edit_file(&segment_path(dir.path(), 1), |bytes| bytes[batch_offset(2)..batch_offset(3)].fill(0));
        write_mark(dir.path(), 1);
        assert_eq!(
            stored_batches(&load(dir.path()).unwrap().1),
            [1],
            "the payload must not count as a batch after the torn one"
        );
    }
}
