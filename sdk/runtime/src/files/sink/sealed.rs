//! Which staged files are still as this process has synced them: a commit need not read them again. Whoever writes to a file,
//! or puts another one in its place, changes what the file system says of it.

use std::{
    collections::BTreeMap,
    fs::{self, Metadata},
    path::Path,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, SystemTime},
};

use super::{handle::Part, names::PartName};

/// Most files that are remembered. Others are read at their commit.
const MAX_SEALED: usize = 1024;
/// A file system tells the time in steps. Of a file that was changed during the last one the next change might not show.
const LONGEST_STEP: Duration = Duration::from_millis(20);

/// What the file system says of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Stamp {
    device: u64,
    inode: u64,
    bytes: u64,
    changed: SystemTime,
}

/// Files that were synced, and not yet committed or aborted.
#[derive(Debug, Default)]
pub(super) struct Sealed(Mutex<BTreeMap<PartName, (Part, Stamp)>>);

impl Sealed {
    /// Remembers a file that is synced, unless a change of it might not show.
    pub(super) fn note(&self, part: &Part, found: &Metadata, now: SystemTime) {
        let Some(stamp) = Stamp::of(found) else { return };
        if now.duration_since(stamp.changed).is_ok_and(|age| age >= LONGEST_STEP) {
            let mut files = self.files();
            files.insert(part.file.clone(), (part.clone(), stamp));
            if files.len() > MAX_SEALED {
                files.pop_first();
            }
        }
    }

    /// Whether the file at this path is known to be this part, and nobody has touched it.
    pub(super) fn has(&self, part: &Part, path: &Path) -> bool {
        let known = self.files().get(&part.file).filter(|(known, _)| known == part).map(|(_, stamp)| *stamp);
        known.is_some_and(|known| fs::symlink_metadata(path).is_ok_and(|found| Stamp::of(&found) == Some(known)))
    }

    /// The file is committed, or gone.
    pub(super) fn forget(&self, file: &PartName) {
        self.files().remove(file);
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<PartName, (Part, Stamp)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(unix)]
impl Stamp {
    /// `None` where the file system counts in whole seconds.
    fn of(found: &Metadata) -> Option<Self> {
        use std::os::unix::fs::MetadataExt as _;

        let nanos = u32::try_from(found.ctime_nsec()).ok().filter(|nanos| *nanos > 0)?;
        let since_epoch = Duration::new(u64::try_from(found.ctime()).ok()?, nanos);
        let changed = SystemTime::UNIX_EPOCH.checked_add(since_epoch)?;
        Some(Self { device: found.dev(), inode: found.ino(), bytes: found.len(), changed })
    }
}

#[cfg(not(unix))]
impl Stamp {
    fn of(_: &Metadata) -> Option<Self> {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use ratified_protocol::Epoch;
    use tempfile::TempDir;

    use super::*;
    use crate::connector::{Slot, TxnContext};

    fn part(slot: u32) -> Part {
        let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        let txn = TxnContext::new("c".parse().unwrap(), id, Epoch::FIRST).with_slot(Slot::new(slot));
        let file = PartName::new(&txn, "o".parse().unwrap(), "bin".parse().unwrap());
        Part { file, bytes: 2, crc32: 7 }
    }

    fn file() -> (TempDir, PathBuf, Metadata, SystemTime) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("o");
        fs::write(&path, "o1").unwrap();
        let found = fs::metadata(&path).unwrap();
        let changed = Stamp::of(&found).unwrap().changed;
        (dir, path, found, changed)
    }

    #[test]
    fn a_file_is_known_until_it_is_written_to_replaced_or_forgotten() {
        let (dir, path, found, changed) = file();
        let (sealed, part) = (Sealed::default(), part(1));
        sealed.note(&part, &found, changed + LONGEST_STEP);
        assert!(sealed.has(&part, &path));
        assert!(!sealed.has(&Part { crc32: 8, ..part.clone() }, &path), "another checksum is asked for");
        assert!(!sealed.has(&part, &dir.path().join("missing")));

        let copy = dir.path().join("copy");
        fs::copy(&path, &copy).unwrap();
        assert!(!sealed.has(&part, &copy));

        sealed.forget(&part.file);
        assert!(!sealed.has(&part, &path));

        sealed.note(&part, &found, changed + LONGEST_STEP);
        // Until the file system's clock has gone on.
        while Stamp::of(&fs::metadata(&path).unwrap()).unwrap().changed == changed {
            fs::write(&path, "o1").unwrap();
        }
        assert!(!sealed.has(&part, &path), "the same bytes, and who knows that?");
    }

    #[test]
    fn a_file_that_was_changed_a_moment_ago_is_not_remembered() {
        let (_dir, path, found, changed) = file();
        let (sealed, part) = (Sealed::default(), part(1));
        for now in [changed + LONGEST_STEP - Duration::from_nanos(1), changed - Duration::from_secs(1)] {
            sealed.note(&part, &found, now);
            assert!(!sealed.has(&part, &path));
        }
    }

    #[test]
    fn as_many_are_remembered_as_there_may_be() {
        let (_dir, path, found, changed) = file();
        let sealed = Sealed::default();
        let known = |slot| sealed.has(&part(slot), &path);
        let most = u32::try_from(MAX_SEALED).unwrap();
        (1..=most).for_each(|slot| sealed.note(&part(slot), &found, changed + LONGEST_STEP));
        assert!(known(1) && known(most));
        sealed.note(&part(most + 1), &found, changed + LONGEST_STEP);
        assert!(!known(1) && known(2) && known(most + 1));
    }
}
