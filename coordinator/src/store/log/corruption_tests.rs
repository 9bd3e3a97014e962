//! A randomized test of corrupted data directories.
//!
//! A data directory holds a log of numbered batches (atomic writes) in segment files under `log/`. It also has the
//! files `STORE`, with the store's identity, and `MARK`, with the number of the last synced batch.
//!
//! Each case copies an intact directory and damages it in one random way. The copy must then either load with all of
//! its records, or be rejected with the location of the problem. It must never load wrong data or panic. `TEST_DAMAGES`
//! sets the number of cases, and `TEST_SEED` the random seed.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use super::{
    chain::Key,
    files,
    tests::{Entries, commit, copy_tree, load, put, segments},
};
use crate::store::Change;

/// A seeded random number generator, which hashes a counter.
struct Random {
    key: Key,
    counter: u64,
}

impl Random {
    fn new(seed: u64) -> Self {
        let seed_bytes = seed.to_le_bytes();
        Self { key: Key::new([seed_bytes, seed_bytes].concat().try_into().unwrap()), counter: 0 }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.counter += 1;
        let hash = self.key.hash([&self.counter.to_le_bytes()]);
        let number = u64::from_le_bytes(hash.as_bytes()[..8].try_into().unwrap());
        usize::try_from(number % u64::try_from(bound.max(1)).unwrap()).unwrap()
    }

    fn choose<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len())]
    }
}

fn from_environment(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

/// The store to corrupt, and the directories from which wrong segments are taken.
struct Fixtures {
    /// A store with several segments, which has been compacted once.
    intact: TempDir,
    /// The same store, one batch earlier.
    one_batch_earlier: TempDir,
    /// The same store before its compaction.
    before_compaction: TempDir,
    /// An unrelated store.
    other_store: TempDir,
    /// The records of `intact`.
    entries: Entries,
}

/// Appends batches of random puts and deletions. Each batch also puts a key `n<batch number>`. A later call counts
/// those keys to find the next batch number.
fn fill(dir: &Path, seed: u64, batches: u64) {
    let mut random = Random::new(seed);
    let (mut store, entries) = load(dir).unwrap();
    let first = u64::try_from(entries.iter().filter(|(key, _)| key.starts_with(b"n")).count()).unwrap() + 1;
    for number in first..first + batches {
        let mut changes = vec![put(format!("n{number:04}"), "")];
        // Up to five changes to 40 possible keys. Three in four put up to 3 kB, and the others delete.
        for _ in 0..random.below(6) {
            let key = format!("k{:02}", random.below(40)).into_bytes();
            let value =
                (random.below(4) > 0).then(|| vec![u8::try_from(random.below(256)).unwrap(); random.below(3000)]);
            changes.retain(|change| change.key != key);
            changes.push(Change { key, value });
        }
        commit(&mut store, number, changes, None);
    }
}

impl Fixtures {
    fn new() -> Self {
        let [intact, one_batch_earlier, before_compaction, other_store] =
            std::array::from_fn(|_| tempfile::tempdir().unwrap());
        // The two numbers are the random seed and the number of batches.
        fill(intact.path(), 1, 60);
        fill(other_store.path(), 2, 60);
        copy_tree(intact.path(), before_compaction.path());

        // Compact the store in two batches. `Some(61)` declares that the batches from 61 on contain every live record.
        let (mut store, entries) = load(intact.path()).unwrap();
        let puts: Vec<_> = entries.into_iter().map(|(key, value)| put(key, value)).collect();
        let (first_half, second_half) = puts.split_at(puts.len() / 2);
        commit(&mut store, 61, [first_half, &[put("n0061", "")]].concat(), None);
        commit(&mut store, 62, [second_half, &[put("n0062", "")]].concat(), Some(61));
        drop(store);

        // Append 100 more batches, and take a copy before the last one.
        fill(intact.path(), 3, 99);
        copy_tree(intact.path(), one_batch_earlier.path());
        fill(intact.path(), 4, 1);
        // `segments` returns each segment's first batch number. Compaction must have deleted the segment of batch 1.
        assert!(segments(intact.path()).len() > 3 && segments(intact.path())[0] > 1, "{:?}", segments(intact.path()));
        let entries = load(intact.path()).unwrap().1;
        Self { intact, one_batch_earlier, before_compaction, other_store, entries }
    }
}

/// Returns the path and the bytes of each of the store's files. A missing file counts as empty.
fn read_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut paths = Vec::new();
    for path in ["STORE", "MARK", "log"].map(|name| dir.join(name)) {
        if path.is_dir() {
            paths.extend(files::list_names(&path).unwrap().into_iter().map(|name| path.join(name)));
        } else {
            paths.push(path);
        }
    }
    paths.into_iter().map(|path| (path.clone(), fs::read(&path).unwrap_or_default())).collect()
}

/// Corrupts a file's bytes in one random way, and returns a description of it.
fn corrupt_file(path: &Path, random: &mut Random) -> String {
    let mut bytes = fs::read(path).unwrap();
    // A segment is preallocated with zeros, so aim at the part that has been written.
    let used_bytes = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
    let description = match random.below(5) {
        0 | 1 => {
            let offset = random.below(used_bytes);
            let bit = random.below(8);
            bytes[offset] ^= 1 << bit;
            format!("flip bit {bit} of byte {offset}")
        }
        2 => {
            bytes.truncate(random.below(bytes.len()));
            format!("truncate to {}", bytes.len())
        }
        3 => {
            let offset = random.below(used_bytes) / 512 * 512;
            let end = (offset + 512 * (1 + random.below(8))).min(bytes.len());
            bytes[offset..end].fill(0);
            format!("zero {offset}..{end}")
        }
        _ => {
            let sectors = bytes.len() / 512;
            let first = random.below(sectors) * 512;
            let second = random.below(sectors) * 512;
            (0..512).for_each(|index| bytes.swap((first + index) % used_bytes, (second + index) % used_bytes));
            format!("swap sectors {first} and {second}")
        }
    };
    fs::write(path, bytes).unwrap();
    format!("{description} of {}", path.display())
}

/// Swaps, replaces or adds entries of the segment directory at random, and returns a description of the change.
fn corrupt_segment_directory(
    log: &Path,
    segment_paths: &[PathBuf],
    fixtures: &Fixtures,
    random: &mut Random,
) -> String {
    // Copies a random segment of the directory `from` over the file `to`, or else into `log` under its own name.
    let copy_segment = |from: &Path, to: Option<&PathBuf>, random: &mut Random| {
        let name = super::segment::file_name(*random.choose(&segments(from)));
        let to = to.cloned().unwrap_or_else(|| log.join(&name));
        fs::copy(from.join("log").join(&name), &to).unwrap();
        format!("{name} to {}", to.display())
    };
    match random.below(5) {
        0 => {
            let first = random.choose(segment_paths);
            let second = random.choose(segment_paths);
            let content = fs::read(first).unwrap();
            fs::copy(second, first).unwrap();
            fs::write(second, content).unwrap();
            format!("swap {} and {}", first.display(), second.display())
        }
        1 => {
            let to = (random.below(2) == 0).then(|| random.choose(segment_paths));
            format!("foreign {}", copy_segment(fixtures.other_store.path(), to, random))
        }
        2 => {
            let stray = log.join(["stray", "00000000000000000003.seg", "core", "1.seg"][random.below(4)]);
            if random.below(2) == 0 {
                fs::create_dir(&stray).unwrap()
            } else {
                fs::write(&stray, "stray").unwrap()
            }
            format!("stray {}", stray.display())
        }
        // Bring back an outdated segment of the same store.
        3 => format!("replayed old segment {}", copy_segment(fixtures.before_compaction.path(), None, random)),
        _ => format!("replayed old segment {}", copy_segment(fixtures.one_batch_earlier.path(), None, random)),
    }
}

/// Corrupts the store in `dir` in one random way, and returns a description of it.
fn damage(dir: &Path, fixtures: &Fixtures, random: &mut Random) -> String {
    let log = dir.join("log");
    let segment_paths: Vec<_> =
        segments(dir).into_iter().map(|first_batch| log.join(super::segment::file_name(first_batch))).collect();
    let files: Vec<_> = segment_paths.iter().cloned().chain(["STORE", "MARK"].map(|name| dir.join(name))).collect();
    // Half of the cases corrupt a file's bytes, one in ten deletes a file, and the rest change the set of segments.
    match random.below(10) {
        0..5 => corrupt_file(random.choose::<PathBuf>(&files), random),
        5 => {
            let path = random.choose(&files);
            fs::remove_file(path).unwrap();
            format!("delete {}", path.display())
        }
        _ => corrupt_segment_directory(&log, &segment_paths, fixtures, random),
    }
}

#[test]
fn damaged_store_loads_completely_or_is_rejected_with_the_location() {
    let seed = from_environment("TEST_SEED", 17);
    println!("seed {seed}");
    let mut random = Random::new(seed);
    let fixtures = Fixtures::new();
    let mut loaded = 0;
    let mut rejected = 0;
    for _ in 0..from_environment("TEST_DAMAGES", 300) {
        let dir = tempfile::tempdir().unwrap();
        copy_tree(fixtures.intact.path(), dir.path());
        let description = damage(dir.path(), &fixtures, &mut random);
        let files_before = read_files(dir.path());
        match load(dir.path()) {
            Ok((_, entries)) => {
                assert!(entries == fixtures.entries, "{description}: loaded the wrong records");
                loaded += 1;
            }
            Err(error) => {
                let text = error.to_string();
                let has_location = text.contains(&dir.path().display().to_string());
                assert!(has_location || text.starts_with("acknowledged data is missing: "), "{description}: {text}");
                assert!(
                    read_files(dir.path()) == files_before,
                    "{description}: a rejected load modified the files: {text}"
                );
                rejected += 1;
            }
        }
    }
    println!("{loaded} loaded, {rejected} rejected");
    // Most damage must be detected, but some is harmless. Both results must occur for the test to mean anything.
    assert!(rejected > loaded && loaded > 0, "{rejected} rejected, {loaded} loaded");
}
