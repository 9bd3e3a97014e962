//! A cache of the staged files that this process has written and synced, so that their commit need not read them again.
//!
//! A commit normally verifies each file's checksum. Writing to a file or replacing it changes its inode, length or
//! change time (`ctime`), so a file for which all of these are unchanged is still intact.

use std::{
    collections::BTreeMap,
    fs::{self, Metadata},
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use super::{handle::Part, names::PartName};

/// The capacity of the cache. A commit reads the files that are not in it.
const MAX_CACHED_FILES: usize = 1024;
/// The coarsest clock resolution that is expected of a file system. Two changes within one tick get the same `ctime`.
const MAX_CLOCK_TICK: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Fingerprint {
    device: u64,
    inode: u64,
    bytes: u64,
    changed: SystemTime,
}

/// The files that are synced, and not yet committed or aborted. Each has its length and checksum, and its fingerprint.
#[derive(Debug, Default)]
pub(super) struct SyncedFiles(Mutex<BTreeMap<PartName, (Part, Fingerprint)>>);

impl SyncedFiles {
    /// Caches a synced file, unless it changed so recently that a further change might get the same `ctime`.
    pub(super) fn insert(&self, part: &Part, metadata: &Metadata, now: SystemTime) {
        let Some(fingerprint) = Fingerprint::of(metadata) else { return };
        let has_clock_ticked = now.duration_since(fingerprint.changed).is_ok_and(|age| age >= MAX_CLOCK_TICK);
        if has_clock_ticked {
            let mut files = self.lock();
            files.insert(part.file.clone(), (part.clone(), fingerprint));
            if files.len() > MAX_CACHED_FILES {
                files.pop_first();
            }
        }
    }

    pub(super) fn is_unchanged(&self, part: &Part, path: &Path) -> bool {
        let expected = match self.lock().get(&part.file) {
            Some((cached, fingerprint)) if cached == part => *fingerprint,
            _ => return false,
        };
        fs::symlink_metadata(path).is_ok_and(|metadata| Fingerprint::of(&metadata) == Some(expected))
    }

    pub(super) fn remove(&self, file: &PartName) {
        self.lock().remove(file);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PartName, (Part, Fingerprint)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Fingerprint {
    /// Returns `None` if `ctime` has no fraction, since a clock that counts whole seconds is too coarse.
    fn of(metadata: &Metadata) -> Option<Self> {
        let nanos = u32::try_from(metadata.ctime_nsec()).ok().filter(|nanos| *nanos > 0)?;
        let since_epoch = Duration::new(u64::try_from(metadata.ctime()).ok()?, nanos);
        let changed = SystemTime::UNIX_EPOCH.checked_add(since_epoch)?;
        Some(Self { device: metadata.dev(), inode: metadata.ino(), bytes: metadata.len(), changed })
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use ratified_protocol::Epoch;
    use tempfile::TempDir;

    use super::*;
    use ratified_runtime::{TxnContext, spi::Slot};

    fn part(slot: u32) -> Part {
        let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        let txn = TxnContext::new("c".parse().unwrap(), id, Epoch::FIRST).with_slot(Slot::new(slot));
        let file = PartName::new(&txn, "o".parse().unwrap(), "bin".parse().unwrap());
        Part { file, bytes: 2, crc32: 7 }
    }

    /// Creates a file. Returns its directory, path, metadata and `ctime`.
    fn create_file() -> (TempDir, PathBuf, Metadata, SystemTime) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("o");
        fs::write(&path, "o1").unwrap();
        let metadata = fs::metadata(&path).unwrap();
        let changed = Fingerprint::of(&metadata).unwrap().changed;
        (dir, path, metadata, changed)
    }

    #[test]
    fn a_file_counts_as_unchanged_until_it_is_written_to_replaced_or_removed() {
        let (dir, path, metadata, changed) = create_file();
        let cache = SyncedFiles::default();
        let part = part(1);
        cache.insert(&part, &metadata, changed + MAX_CLOCK_TICK);
        assert!(cache.is_unchanged(&part, &path));
        assert!(!cache.is_unchanged(&Part { crc32: 8, ..part.clone() }, &path), "the handle has another checksum");
        assert!(!cache.is_unchanged(&part, &dir.path().join("missing")));

        let copy = dir.path().join("copy");
        fs::copy(&path, &copy).unwrap();
        assert!(!cache.is_unchanged(&part, &copy));

        cache.remove(&part.file);
        assert!(!cache.is_unchanged(&part, &path));

        cache.insert(&part, &metadata, changed + MAX_CLOCK_TICK);
        // Rewrite the file until its `ctime` advances.
        while Fingerprint::of(&fs::metadata(&path).unwrap()).unwrap().changed == changed {
            fs::write(&path, "o1").unwrap();
        }
        assert!(!cache.is_unchanged(&part, &path), "a rewritten file must be verified, even if its bytes are the same");
    }

    #[test]
    fn a_file_that_changed_within_the_last_clock_tick_is_not_cached() {
        let (_dir, path, metadata, changed) = create_file();
        let cache = SyncedFiles::default();
        let part = part(1);
        for now in [changed + MAX_CLOCK_TICK - Duration::from_nanos(1), changed - Duration::from_secs(1)] {
            cache.insert(&part, &metadata, now);
            assert!(!cache.is_unchanged(&part, &path));
        }
    }

    #[test]
    fn a_full_cache_evicts_its_first_entry() {
        let (_dir, path, metadata, changed) = create_file();
        let cache = SyncedFiles::default();
        let is_cached = |slot| cache.is_unchanged(&part(slot), &path);
        let capacity = u32::try_from(MAX_CACHED_FILES).unwrap();
        for slot in 1..=capacity {
            cache.insert(&part(slot), &metadata, changed + MAX_CLOCK_TICK);
        }
        assert!(is_cached(1) && is_cached(capacity));
        cache.insert(&part(capacity + 1), &metadata, changed + MAX_CLOCK_TICK);
        assert!(!is_cached(1) && is_cached(2) && is_cached(capacity + 1));
    }
}
