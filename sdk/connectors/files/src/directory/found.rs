//! A file as a listing shows it, and its stamp. The lower half of a stamp changes with every write. Storing another
//! value there than the file's own forces a visit, as `removed` and `incomplete` do.

use std::{
    fs::Metadata,
    sync::Arc,
    time::{Duration, SystemTime},
};

use super::{
    bucket::BucketObject,
    position::{Entry, State, Traits, hash},
};
use crate::{
    FilePosition,
    bytes::{plain_file::Stamp, writers::has_writer},
    rotation::{names as rotated, names::Kinship},
};

#[derive(Debug, Clone, Default)]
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
    pub(super) etag: Option<Arc<str>>,
}

impl Found {
    pub(super) fn new(name: String, metadata: &Metadata, settle_time: Duration, is_selected: bool) -> Self {
        let raw = Stamp::of(metadata);
        let inode = tag(raw.inode().to_le_bytes());
        Self {
            name,
            size: metadata.len(),
            stamp: stamp(metadata),
            traits: Traits { inode, modified: nanos(metadata.modified().ok()), ..Traits::default() },
            created: metadata.created().ok(),
            is_fresh: raw.age() < settle_time || has_writer(metadata),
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
        let stamp = hash(format!("{size} {version}")) as u64;
        let traits = Traits { modified, ..Traits::default() };
        let etag = object.etag.as_deref().map(Arc::from);
        Self { name, size, stamp, traits, etag, is_selected: true, ..Self::default() }
    }

    /// The logs of which this may be an older generation. `Kinship` says how well its name shows that.
    pub(super) fn kin(&self) -> Vec<(String, Kinship)> {
        self.relative.iter().map(|log| (**log).clone()).chain(rotated::kin(&self.name)).collect()
    }

    pub(super) fn kinship(&self, log: u128) -> Kinship {
        self.kin().into_iter().find(|(name, _)| hash(name) == log).map_or(Kinship::Unrelated, |(_, kinship)| kinship)
    }

    /// Whether this is the file that had this identity and these traits. Without creation times, an identity changes
    /// with every write, so the inode must do.
    pub(super) fn is(&self, known: u32, traits: Traits) -> bool {
        let may_have_inode = traits.inode == 0 || traits.inode == self.traits.inode;
        identity(self.stamp) == known || (self.created.is_none() && may_have_inode)
    }

    pub(super) fn is_file_of(&self, entry: &Entry) -> bool {
        self.is(identity(entry.stamp), entry.traits)
    }

    /// Whether this may be a current log of which nothing was read. No checksum would reveal that it was copied and
    /// truncated. `origins` is empty unless the name looks rotated or compressed.
    pub(super) fn is_unread_log(&self, entry: &Entry) -> bool {
        entry.end.offset == 0 && self.is_selected && rotated::origins(&self.name).next().is_none()
    }

    /// An entry that makes the next visit read this file from `end`. `first` is the hash of its first record.
    pub(super) fn entry(&self, end: FilePosition, first: u32) -> Entry {
        let stamp = removed(identity(self.stamp));
        let traits = Traits { first, ..self.traits };
        Entry { name: hash(&self.name), stamp, end, traits, state: State::Read }
    }
}

/// A short hash. It is never 0, because a stored 0 means unknown.
pub(super) fn tag(bytes: impl AsRef<[u8]>) -> u32 {
    (hash(bytes) as u32).max(1)
}

fn nanos(time: Option<SystemTime>) -> u64 {
    time.and_then(|time| time.duration_since(SystemTime::UNIX_EPOCH).ok()).unwrap_or_default().as_nanos() as u64
}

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

/// The stamp of a file that needs another visit once an encoding is declared. No real JSON limit is 0.
pub(super) fn lacks_encoding(stamp: u64) -> u64 {
    over_limit(stamp, 0)
}

/// The stamp of a file that needs another visit once it has settled.
pub(super) fn incomplete(stamp: u64) -> u64 {
    stamp ^ u64::from(u32::MAX)
}

/// The log of which a file in another directory may be a generation.
pub(super) type Relative = Option<Box<(String, Kinship)>>;

pub(super) fn is_compressed(file: &Found) -> bool {
    rotated::uncompressed(&file.name).is_some()
}
