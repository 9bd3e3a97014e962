//! Decides what it means when a name holds another file or other content than was read.

use super::{found::Found, position::Entry};

/// What a [`DirectorySource`](crate::DirectorySource) does when a file that it has read is replaced or overwritten.
///
/// With every setting, it follows renamed, rotated and compressed files. If it has seen that a file was removed, it
/// reads the next file of that name in full. The log and the summary name each file that is read again.
///
/// | The name now holds | `Detect` (default) | `ReadAgain` | `Resume` |
/// |---|---|---|---|
/// | A new file with other records | Read in full | Read in full | Stops |
/// | The same content | Nothing is added | Read in full | Nothing is added |
/// | A longer file with the same start | Continued. Stops if it has the old file's inode number | Read in full | Continued |
/// | A new file with the same first record, or with most of a sample of the old records | Stops, since it may be an edit | Read in full | Stops |
/// | The same file, overwritten with other records | Stops | Read in full | Stops |
///
/// Except with `ReadAgain`, the source also stops at a copy of any finished file with 100 lines or more, whatever its
/// name. If the sink [duplicates nothing](ratified_runtime::author::Capabilities::idempotent), it reads such a copy,
/// and `Detect` also reads an edited file.
///
/// In a bucket, every upload is a new file, and a key stays known after its object is removed. The same content adds
/// nothing with any setting.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum OnRewrite {
    /// A different file is read in full, and a longer copy is continued. A file that is overwritten in place, or that
    /// could be either, is an error.
    #[default]
    Detect,
    /// Every write is a new delivery, even if it has the same records. A file is read once it has
    /// [settled](crate::DirectorySource::settle_time), so appending to it later repeats its records.
    ReadAgain,
    /// The new content must start with the old, as when `rsync` updates a log. Anything else is an error.
    Resume,
}

/// The present content under a name.
#[derive(Debug, Clone, Copy)]
pub(super) struct Content {
    /// It starts with all the bytes that were read under this name.
    pub(super) starts_as_read: bool,
    pub(super) length: u64,
    /// A hash of the first record, or 0 if there is none yet.
    pub(super) first: u32,
    /// It has records that were read, and the sink would duplicate them.
    pub(super) would_repeat: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Read on from the old position.
    Continue,
    /// Read it from its start.
    New,
    /// The same content may be on its way again.
    Wait,
    /// Stop, because bytes that were read have changed.
    Overwritten,
    /// Stop, because either choice may lose or duplicate records.
    Ambiguous,
}

impl OnRewrite {
    /// An upload replaces an object as a whole, and a repeated one is no new delivery.
    pub(super) fn classify_object(self, old: &Entry, content: Content) -> Verdict {
        match self {
            _ if old.end.offset == 0 => Verdict::New, // Nothing was read under this name.
            Self::ReadAgain if content.length > old.end.offset => Verdict::New,
            _ if content.starts_as_read => Verdict::Continue,
            Self::Resume => Verdict::Overwritten,
            Self::Detect if content.would_repeat => Verdict::Ambiguous,
            _ => Verdict::New,
        }
    }

    pub(super) fn classify(self, old: &Entry, file: &Found, content: Content) -> Verdict {
        let is_in_place = file.is_file_of(old); // The identity is the same, so the file was not replaced.
        let has_inode = file.traits.inode == old.traits.inode;
        // `traits.first` is the hash of the old file's first record, or 0 if that is unknown.
        let may_start_alike = content.first == old.traits.first || content.first == 0 || old.traits.first == 0;
        match self {
            _ if old.end.offset == 0 => Verdict::New,
            Self::ReadAgain if file.traits.modified != old.traits.modified || !content.starts_as_read => Verdict::New,
            // A reused inode means that the old file was removed first, or that it was replaced twice.
            Self::Detect if content.starts_as_read && has_inode && !is_in_place && content.length > old.end.offset => {
                Verdict::Ambiguous
            }
            _ if content.starts_as_read => Verdict::Continue,
            _ if file.is_fresh && content.length < old.end.offset && may_start_alike => Verdict::Wait,
            _ if is_in_place || self == Self::Resume => Verdict::Overwritten,
            // An editor writes the new version beside the old one. A second edit may get the first inode back.
            _ if content.would_repeat => Verdict::Ambiguous,
            _ => Verdict::New,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::{
        super::position::{State, Traits},
        OnRewrite::*,
        Verdict::*,
        *,
    };
    use crate::FilePosition;

    #[test]
    fn each_kind_of_rewrite_has_one_verdict_per_setting() {
        let end = FilePosition { offset: 10, lines: 1, crc32: 0 };
        let traits = Traits { inode: 1, modified: 1, first: 7, ..Traits::default() };
        let old = Entry { name: 0, stamp: 1 << 32, end, traits, state: State::Read };
        for (what, identity, inode, starts_as_read, length, first, expected) in [
            ("another file", 2, 1, false, 20, 8, [New, New, Overwritten]),
            ("a longer copy", 2, 2, true, 20, 7, [Continue, New, Continue]),
            ("the same content", 2, 1, true, 10, 7, [Continue, New, Continue]),
            ("removed, and recreated with the same start", 2, 1, true, 20, 7, [Ambiguous, New, Continue]),
            ("edited", 2, 2, false, 20, 7, [Ambiguous, New, Overwritten]),
            ("edited twice", 2, 1, false, 20, 7, [Ambiguous, New, Overwritten]),
            ("overwritten", 1, 1, false, 20, 8, [Overwritten, New, Overwritten]),
            ("an upload that has just started", 1, 1, false, 0, 0, [Wait, New, Wait]),
        ] {
            let traits = Traits { inode, modified: 2, ..Traits::default() };
            let created = Some(SystemTime::UNIX_EPOCH);
            let stamp = identity << 32;
            let file = Found { stamp, traits, created, is_fresh: true, is_selected: true, ..Found::default() };
            let content = Content { starts_as_read, length, first, would_repeat: first == 7 };
            assert_eq!([Detect, ReadAgain, Resume].map(|rule| rule.classify(&old, &file, content)), expected, "{what}");
        }
    }
}
