//! The files that were read, by name and by an identity that survives a rename.

use std::{
    collections::{BTreeSet, HashMap},
    fs::Metadata,
    time::SystemTime,
};

use super::position::{Entry, hash};
use crate::connectors::file::source::{FilePosition, watched::Stamp};

pub(super) struct Finished {
    by_name: HashMap<u128, Entry>,
    by_identity: BTreeSet<(u32, u128)>,
}

impl Finished {
    pub(super) fn new(by_name: HashMap<u128, Entry>) -> Self {
        Self { by_identity: by_name.values().map(|entry| (identity(entry.stamp), entry.name)).collect(), by_name }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Entry> {
        self.by_name.get(&hash(name))
    }

    pub(super) fn insert(&mut self, entry: Entry) {
        if let Some(replaced) = self.by_name.insert(entry.name, entry) {
            self.by_identity.remove(&(identity(replaced.stamp), entry.name));
        }
        self.by_identity.insert((identity(entry.stamp), entry.name));
    }

    /// How far files of this identity were read, furthest first. Identities can collide, so verify the content.
    pub(super) fn ends(&self, identity: u32) -> Vec<FilePosition> {
        let names = self.by_identity.range((identity, 0)..=(identity, u128::MAX));
        let mut ends: Vec<_> = names.filter_map(|(_, name)| Some(self.by_name.get(name)?.end)).collect();
        ends.sort_unstable_by_key(|end| std::cmp::Reverse(end.offset));
        ends
    }
}

/// The upper half is the file's identity, and the lower half changes with every write.
pub(super) fn stamp(metadata: &Metadata) -> u64 {
    let stamp = Stamp::of(metadata);
    // Inode numbers are reused as soon as a file is removed.
    let time = metadata.created().or_else(|_| metadata.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
    let nanos = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
    let identity = hash([stamp.inode(), nanos].map(u64::to_le_bytes).concat()) as u32;
    removed(identity) | u64::from(hash(stamp.to_bytes()) as u32)
}

pub(super) fn identity(stamp: u64) -> u32 {
    (stamp >> 32) as u32
}

/// The stamp of a file that is no longer found under its name.
pub(super) fn removed(identity: u32) -> u64 {
    u64::from(identity) << 32
}

/// The stamp of a file that needs another visit once it has settled.
pub(super) fn incomplete(stamp: u64) -> u64 {
    stamp ^ u64::from(u32::MAX)
}
