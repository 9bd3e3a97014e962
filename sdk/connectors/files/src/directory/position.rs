//! The stored position of a directory source.

use std::{fmt, sync::Arc};

use ratified_runtime::spi::VersionUpTo;
use serde::{Deserialize, Serialize};
use siphasher::sip128::SipHasher13;

use super::sample::Sample;
use crate::FilePosition;

/// The position of a [`DirectorySource`](crate::DirectorySource): the files that were read, and the place in the
/// current one. Its size does not depend on the number of files.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryPosition {
    pub(super) version: VersionUpTo<2>,
    /// The number of finished steps. Most visit a file, which happens again when it changes.
    pub(crate) visits: u64,
    pub(super) finished: Page,
    pub(crate) current: Option<Current>,
    /// A JSON array is a list of records, even if the record type could hold all of it. Jobs from 0.4.0 lack this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) splits_arrays: bool,
}

impl DirectoryPosition {
    /// Also raises the version, because earlier releases would ignore the traits.
    pub(super) fn set_current(&mut self, current: Option<Current>) {
        self.version = VersionUpTo::LATEST;
        self.current = current;
    }
}

impl fmt::Debug for DirectoryPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectoryPosition")
            .field("visits", &self.visits)
            .field("current", &self.current)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Current {
    pub(crate) name: String,
    pub(crate) at: FilePosition,
    /// The length of the text when the file was opened.
    pub(super) length: u64,
    /// Recognizes the file after a rename.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) identity: Option<u32>,
    #[serde(default)]
    pub(super) traits: Traits,
}

impl Current {
    /// The part of the file's size that is unread. The size may be that of compressed text.
    pub(super) fn unread_share(&self, size: u64) -> u64 {
        let unread = self.length.saturating_sub(self.at.offset);
        (u128::from(size) * u128::from(unread) / u128::from(self.length).max(1)) as u64
    }
}

/// What distinguishes a file from the next one under its name. Each is 0 if unknown, as in version 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Traits {
    /// A hash of the inode number.
    pub(super) inode: u32,
    /// In nanoseconds since 1970.
    pub(super) modified: u64,
    /// A hash of the first record.
    pub(super) first: u32,
    #[serde(default, skip_serializing_if = "Sample::is_empty")]
    pub(super) sample: Sample,
}

impl Traits {
    /// Whether this file can be a copy of the other. Compressors keep the modification time, some only to the second.
    pub(super) fn is_as_recent_as(self, original: Self) -> bool {
        const SECOND: u64 = 1_000_000_000;
        self.modified / SECOND >= original.modified / SECOND
    }

    pub(super) fn is_as_old_as(self, other: Self) -> bool {
        self.is_as_recent_as(other) && other.is_as_recent_as(self)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Read = 0,
    /// The file ends with part of a record.
    Incomplete = 1,
    /// The file has left its name.
    Gone = 2,
}

/// The latest finished files. A full page moves to the index directory, under the hash of its content.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPage", into = "StoredPage")]
pub(super) struct Page {
    pub(super) version: VersionUpTo<2>,
    pub(super) previous: Option<u128>,
    pub(super) files: Entries,
}

/// A [`Page`] as the index has it. A merged one has thousands of files, the newest first.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(from = "PageFields", into = "PageFields")]
pub(super) struct StoredPage {
    pub(super) version: VersionUpTo<2>,
    pub(super) previous: Option<u128>,
    pub(super) files: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
struct PageFields {
    version: VersionUpTo<2>,
    previous: Option<u128>,
    files: Vec<Entry>,
    /// One for each file. They are separate, because release 0.8.0 rejects a longer entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    samples: Vec<Sample>,
}

impl From<PageFields> for StoredPage {
    fn from(PageFields { version, previous, mut files, samples }: PageFields) -> Self {
        for (file, sample) in files.iter_mut().zip(samples) {
            file.traits.sample = sample;
        }
        Self { version, previous, files }
    }
}

impl From<StoredPage> for PageFields {
    fn from(StoredPage { version, previous, files }: StoredPage) -> Self {
        let mut samples: Vec<_> = files.iter().map(|file| file.traits.sample).collect();
        if samples.iter().all(Sample::is_empty) {
            samples.clear();
        }
        Self { version, previous, files, samples }
    }
}

impl From<StoredPage> for Page {
    fn from(StoredPage { version, previous, files }: StoredPage) -> Self {
        Self { version, previous, files: files.into() }
    }
}

impl From<Page> for StoredPage {
    fn from(Page { version, previous, files }: Page) -> Self {
        Self { version, previous, files: files.into() }
    }
}

/// A list that shares its older entries with its clones, because a job keeps a position for every batch of a
/// checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Entries(Option<Arc<(Entry, Entries)>>);

impl Entries {
    /// Newest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = Entry> {
        std::iter::successors(self.0.as_deref(), |(_, older)| older.0.as_deref()).map(|(entry, _)| *entry)
    }

    pub(super) fn with(self, entry: Entry) -> Self {
        Self(Some(Arc::new((entry, self))))
    }
}

impl From<Vec<Entry>> for Entries {
    fn from(entries: Vec<Entry>) -> Self {
        entries.into_iter().rfold(Self::default(), Self::with)
    }
}

impl From<Entries> for Vec<Entry> {
    fn from(entries: Entries) -> Self {
        entries.iter().collect()
    }
}

/// How far a file was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredEntry", into = "StoredEntry")]
pub(crate) struct Entry {
    /// The hash of the relative path.
    pub(super) name: u128,
    /// The hash of the file's metadata. If it differs, the file is verified and read from `end`.
    pub(super) stamp: u64,
    pub(super) end: FilePosition,
    pub(super) traits: Traits,
    pub(super) state: State,
}

/// Version 1 has the first five values.
#[derive(Serialize, Deserialize)]
struct StoredEntry(
    u128,
    u64,
    u64,
    u64,
    u32,
    #[serde(default)] u32,
    #[serde(default)] u64,
    #[serde(default)] u32,
    #[serde(default)] u8,
);

impl From<StoredEntry> for Entry {
    fn from(StoredEntry(name, stamp, offset, lines, crc32, inode, modified, first, state): StoredEntry) -> Self {
        let state = match state {
            1 => State::Incomplete,
            2 => State::Gone,
            _ => State::Read,
        };
        let traits = Traits { inode, modified, first, sample: Sample::default() };
        Self { name, stamp, end: FilePosition { offset, lines, crc32 }, traits, state }
    }
}

impl From<Entry> for StoredEntry {
    fn from(Entry { name, stamp, end, traits, state }: Entry) -> Self {
        Self(name, stamp, end.offset, end.lines, end.crc32, traits.inode, traits.modified, traits.first, state as u8)
    }
}

pub(super) fn hash(bytes: impl AsRef<[u8]>) -> u128 {
    SipHasher13::new().hash(bytes.as_ref()).as_u128()
}
