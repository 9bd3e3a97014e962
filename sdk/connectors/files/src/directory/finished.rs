//! The files that were read, by name and by an identity that survives a rename.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    fs::Metadata,
    sync::Arc,
    time::{Duration, SystemTime},
};

use super::{
    BucketObject,
    listing::Relative,
    position::{Entry, State, Traits, hash},
    sample::Sample,
};
use crate::{
    FilePosition,
    bytes::{plain_file::Stamp, writers::has_writer},
    rotation::{names as rotated, names::Kinship},
};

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
            self.present.remove(&entry.name)
        } else {
            self.present.insert(entry.name)
        };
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

/// A file as a listing shows it.
#[derive(Debug, Clone)]
pub(super) struct Found {
    pub(super) name: String,
    /// The size on disk.
    pub(super) size: u64,
    pub(super) stamp: u64,
    /// Without the first record, which a listing does not read.
    pub(super) traits: Traits,
    pub(super) created: Option<SystemTime>,
    /// It was modified recently or is open for writing, so its end may be incomplete.
    pub(super) is_fresh: bool,
    /// Other files are read only if they are rotated parts of selected ones.
    pub(super) is_selected: bool,
    pub(super) relative: Relative,
    /// Set for an object in a bucket.
    pub(super) etag: Option<Arc<str>>,
}

impl Found {
    pub(super) fn new(name: String, metadata: &Metadata, settle_time: Duration, is_selected: bool) -> Self {
        let stamp = Stamp::of(metadata);
        let traits = Traits {
            inode: tag(stamp.inode().to_le_bytes()),
            modified: nanos(metadata.modified().ok()),
            ..Traits::default()
        };
        let size = metadata.len();
        let created = metadata.created().ok();
        let is_fresh = stamp.age() < settle_time || has_writer(metadata);
        Self {
            name,
            size,
            stamp: self::stamp(metadata),
            traits,
            created,
            is_fresh,
            is_selected,
            relative: None,
            etag: None,
        }
    }

    pub(super) fn of_object(name: String, object: &BucketObject) -> Self {
        let size = object.size;
        let modified = nanos(Some(object.modified));
        // A listing and a download may differ in the quotes of an ETag, and in the precision of a time.
        let version = object.etag.as_ref().map(|etag| etag.trim_matches('"').to_owned());
        let version = version.unwrap_or_else(|| (modified / 1_000_000_000).to_string());
        Self {
            name,
            size,
            stamp: hash(format!("{size} {version}")) as u64,
            traits: Traits { modified, ..Traits::default() },
            created: None,
            is_fresh: false,
            is_selected: true,
            relative: None,
            etag: object.etag.as_deref().map(Arc::from),
        }
    }

    /// The logs of which this may be an older generation.
    pub(super) fn kin(&self) -> Vec<(String, Kinship)> {
        self.relative.iter().map(|log| (**log).clone()).chain(rotated::kin(&self.name)).collect()
    }

    pub(super) fn kinship(&self, log: u128) -> Kinship {
        self.kin().into_iter().find(|(name, _)| hash(name) == log).map_or(Kinship::Unrelated, |(_, kinship)| kinship)
    }

    pub(super) fn is_named_generation(&self) -> bool {
        self.kin().iter().any(|(_, kinship)| *kinship == Kinship::Named)
    }

    /// Whether this is the file that had this identity and these traits. Without creation times, an identity changes
    /// with every write, so the inode must do.
    pub(super) fn is(&self, known: u32, traits: Traits) -> bool {
        identity(self.stamp) == known || (self.created.is_none() && [0, self.traits.inode].contains(&traits.inode))
    }

    /// Whether this may be a current log of which nothing was read. No checksum would reveal that it was copied and
    /// truncated.
    pub(super) fn is_unread_log(&self, entry: &Entry) -> bool {
        entry.end.offset == 0 && self.is_selected && rotated::origins(&self.name).next().is_none()
    }

    /// An entry that makes the next visit read this file from `end`.
    pub(super) fn entry(&self, end: FilePosition, first: u32) -> Entry {
        let stamp = removed(identity(self.stamp));
        let traits = Traits { first, ..self.traits };
        Entry { name: hash(&self.name), stamp, end, traits, state: State::Read }
    }
}

/// The name under which an entry is kept once another file has taken its own.
pub(super) fn former_name(name: u128, stamp: u64) -> u128 {
    hash([name, stamp.into()].map(u128::to_le_bytes).concat())
}

/// A short hash that is never 0, which stands for unknown.
pub(super) fn tag(bytes: impl AsRef<[u8]>) -> u32 {
    (hash(bytes) as u32).max(1)
}

fn nanos(time: Option<SystemTime>) -> u64 {
    time.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok()).unwrap_or_default().as_nanos() as u64
}

/// The upper half is the file's identity, and the lower half changes with every write.
pub(super) fn stamp(metadata: &Metadata) -> u64 {
    let stamp = Stamp::of(metadata);
    // Inode numbers are reused as soon as a file is removed.
    let created = nanos(metadata.created().or_else(|_| metadata.modified()).ok());
    let identity = hash([stamp.inode(), created].map(u64::to_le_bytes).concat()) as u32;
    removed(identity) | u64::from(hash(stamp.to_bytes()) as u32)
}

pub(super) fn identity(stamp: u64) -> u32 {
    (stamp >> 32) as u32
}

/// The stamp of a file that needs another visit wherever it is found.
pub(super) fn removed(identity: u32) -> u64 {
    u64::from(identity) << 32
}

/// The stamp of a file that needs another visit once the limit of a JSON document changes.
pub(super) fn over_limit(stamp: u64, limit: usize) -> u64 {
    stamp ^ u64::from(tag((limit as u64).to_le_bytes()))
}

/// The stamp of a file that needs another visit once it has settled.
pub(super) fn incomplete(stamp: u64) -> u64 {
    stamp ^ u64::from(u32::MAX)
}
