//! The files that were read, by name and by an identity that survives a rename. A file's *sample* is the checksums of
//! some of its early records. It preselects the finished files of which a new file may be a copy.

use std::collections::{BTreeSet, HashMap, HashSet};

use super::{
    found::{Found, identity},
    position::{Entry, State, hash},
    sample::Sample,
};
use crate::FilePosition;

#[derive(Default)]
pub(super) struct Finished {
    by_name: HashMap<u128, Entry>,
    by_identity: BTreeSet<(u32, u128)>,
    /// The names whose files are not known to be gone.
    present: HashSet<u128>,
    /// The length, sample and checksum of each larger file that was read, also if it is gone.
    contents: BTreeSet<(u64, Sample, u32)>,
}

/// Two deliveries of fewer records can be equal by chance.
const MIN_COPIED_LINES: u64 = 100;

fn content_of(entry: &Entry) -> Option<(u64, Sample, u32)> {
    (entry.end.lines >= MIN_COPIED_LINES).then_some((entry.end.offset, entry.traits.sample, entry.end.crc32))
}

impl Finished {
    pub(super) fn new(by_name: HashMap<u128, Entry>) -> Self {
        Self {
            by_identity: by_name.values().map(|entry| (identity(entry.stamp), entry.name)).collect(),
            present: by_name.values().filter(|entry| entry.state != State::Gone).map(|entry| entry.name).collect(),
            contents: by_name.values().filter_map(content_of).collect(),
            by_name,
        }
    }

    /// The checksums of the larger files that had this length, and this sample or none.
    pub(super) fn checksums(&self, length: u64, sample: Sample) -> impl Iterator<Item = u32> {
        let with = move |sample| self.contents.range((length, sample, 0)..=(length, sample, u32::MAX));
        with(sample).chain(with(Sample::default())).map(|(.., checksum)| *checksum)
    }

    /// The file that was last seen under this name, unless it is gone.
    pub(super) fn get(&self, name: &str) -> Option<Entry> {
        self.last(name).filter(|entry| entry.state != State::Gone)
    }

    pub(super) fn last(&self, name: &str) -> Option<Entry> {
        self.by_name.get(&hash(name)).copied()
    }

    /// The files that have left their names, by their modification times.
    pub(super) fn gone(&self) -> HashMap<u64, Vec<Entry>> {
        let mut gone = HashMap::<_, Vec<_>>::new();
        for entry in self.by_name.values().filter(|entry| entry.state == State::Gone) {
            gone.entry(entry.traits.modified).or_default().push(*entry);
        }
        gone
    }

    /// The files that should exist but are not among these names.
    pub(super) fn absent(&self, seen: &HashSet<u128>) -> Vec<Entry> {
        self.present.difference(seen).filter_map(|name| self.by_name.get(name).copied()).collect()
    }

    pub(super) fn insert(&mut self, entry: Entry) {
        if let Some(replaced) = self.by_name.insert(entry.name, entry) {
            self.by_identity.remove(&(identity(replaced.stamp), entry.name));
            if let Some(content) = content_of(&replaced) {
                self.contents.remove(&content);
            }
        }
        self.by_identity.insert((identity(entry.stamp), entry.name));
        self.contents.extend(content_of(&entry));
        if entry.state == State::Gone {
            self.present.remove(&entry.name);
        } else {
            self.present.insert(entry.name);
        }
    }

    /// How far files of this identity were read, furthest first. Identities can collide, so verify the content.
    pub(super) fn ends(&self, identity: u32) -> Vec<FilePosition> {
        let names = self.by_identity.range((identity, 0)..=(identity, u128::MAX));
        let mut ends: Vec<_> = names.filter_map(|(_, name)| Some(self.by_name.get(name)?.end)).collect();
        ends.retain(|end| end.offset > 0);
        ends.sort_unstable_by_key(|end| std::cmp::Reverse(end.offset));
        ends
    }
}

/// The name under which an entry is kept once another file has taken its own.
pub(super) fn former_name(name: u128, stamp: u64) -> u128 {
    hash([name, stamp.into()].map(u128::to_le_bytes).concat())
}

/// The differences between a listing and the files that were read.
#[derive(Default)]
pub(super) struct Diff {
    pub(super) changed: Vec<Found>,
    pub(super) absent: Vec<Entry>,
    /// Unchanged files whose last record is incomplete.
    pub(super) incomplete: Vec<String>,
    /// Some unchanged file needs another visit once it has settled.
    pub(super) is_settling: bool,
    pub(super) total_bytes: u64,
}
