//! Finds the new records of a stream whose cursors only grow. No I/O.
//!
//! A connection can end between two events that share a cursor, and a feed that resumes after that cursor would omit the
//! second. Therefore:
//!
//! 1. The position has the previous cursor, and counts the records after it.
//! 2. Each connection starts at that previous cursor.
//! 3. Pages up to the previous cursor are dropped, and then as many records as the position has counted.

use std::{cmp::Ordering, collections::VecDeque};

use serde::Serialize;
use siphasher::sip::SipHasher13;

use super::{
    assembler::{page_digest, to_value},
    position::{Group, StreamPosition},
};
use crate::job::sources::paged::digest::has_digest;

/// A stream that goes back within one connection is recognized up to this many pages.
const REMEMBERED_CURSORS: usize = 1 << 16;

pub(super) type Compare<C> = Box<dyn Fn(&C, &C) -> Ordering + Send + Sync>;

/// What to do with a page.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// All its records were read before.
    Drop,
    /// It has the position's cursor. Its records are new, except for the first `skipped`.
    Extend { skipped: usize },
    /// The same for a later cursor.
    Advance { skipped: usize },
    /// The feed has not repeated the counted records, so the next connection starts at the position's own cursor.
    Reconnect,
    /// It is new, but has an earlier cursor.
    OutOfOrder,
}

pub(super) struct Order<C> {
    pub(super) compare: Compare<C>,
    /// How many of the counted records this connection has repeated. `None` once it has reached the position.
    repeated: Option<usize>,
    /// The feed cannot repeat the records after the previous cursor, for example because that has expired.
    ignores_previous: bool,
    /// Hashes of the latest cursors.
    recent: VecDeque<u64>,
}

impl<C> Order<C> {
    pub(super) const fn new(compare: Compare<C>) -> Self {
        Self { compare, repeated: Some(0), ignores_previous: false, recent: VecDeque::new() }
    }

    /// The cursor at which a connection starts, if that is not the position's own.
    pub(super) fn previous<'a>(&self, at: &'a StreamPosition<C>) -> Option<&'a C> {
        at.group.as_ref().filter(|_| !self.ignores_previous)?.previous.as_ref()
    }

    pub(super) const fn ignore_previous(&mut self, ignores: bool) {
        self.ignores_previous = ignores;
    }

    pub(super) const fn disconnect(&mut self) {
        self.repeated = Some(0);
    }

    /// `text` is the cursor as JSON.
    pub(super) fn admit<R: Serialize>(
        &mut self,
        records: &[R],
        cursor: &C,
        text: &str,
        at: &mut StreamPosition<C>,
    ) -> Admission {
        let direction = at.cursor().map_or(Ordering::Greater, |current| (self.compare)(cursor, current));
        let hash = SipHasher13::new().hash(text.as_bytes());
        if direction.is_le() && records.is_empty() {
            // A heartbeat.
            return Admission::Drop;
        }
        if direction.is_lt() && self.repeated.is_none() {
            if !self.recent.contains(&hash) {
                return Admission::OutOfOrder;
            }
            // The client library has reconnected by itself.
            self.repeated = Some(0);
        }
        let admission = match (direction, self.repeated) {
            (Ordering::Less, _) => self.pass_earlier(records.len(), cursor, at),
            (Ordering::Equal, Some(repeated)) => self.pass_equal::<R>(records.len(), repeated, at),
            (Ordering::Equal, None) => Admission::Extend { skipped: 0 },
            (Ordering::Greater, Some(repeated)) => self.pass_later(records, repeated, at),
            (Ordering::Greater, None) => Admission::Advance { skipped: 0 },
        };
        if matches!(admission, Admission::Advance { .. }) {
            self.repeated = None;
            self.ignores_previous = false;
            if self.recent.len() == REMEMBERED_CURSORS {
                self.recent.pop_front();
            }
            self.recent.push_back(hash);
        }
        admission
    }

    fn pass_earlier(&mut self, records: usize, cursor: &C, at: &StreamPosition<C>) -> Admission {
        // The feed may divide the counted records into other pages this time.
        if self.previous(at).is_some_and(|previous| (self.compare)(cursor, previous).is_gt()) {
            self.repeated = self.repeated.map(|repeated| repeated + records);
        }
        Admission::Drop
    }

    fn pass_equal<R: Serialize>(&mut self, records: usize, repeated: usize, at: &mut StreamPosition<C>) -> Admission {
        let counted = match (&at.group, at.digest) {
            (Some(group), _) => group.records,
            // `start_at` and `seek` start after all records of their cursor.
            (None, None) => return Admission::Drop,
            // Before the program called `increasing`, a cursor had a single page.
            (None, Some(digest)) => {
                let counted = if digest == page_digest::<R>([].iter()) { 0 } else { records };
                at.group = Some(Group { records: counted, ..Group::after(None) });
                counted
            }
        };
        let skipped = counted.saturating_sub(repeated).min(records);
        self.repeated = Some(repeated + records).filter(|repeated| *repeated < counted);
        if skipped == records { Admission::Drop } else { Admission::Extend { skipped } }
    }

    fn pass_later<R: Serialize>(&mut self, records: &[R], repeated: usize, at: &StreamPosition<C>) -> Admission {
        let Some(group) = at.group.as_ref().filter(|group| self.previous(at).is_some() && repeated < group.records)
        else {
            return Admission::Advance { skipped: 0 };
        };
        // The feed has either joined the counted records with later ones, or it no longer has them.
        let skipped = group.records - repeated;
        if records.get(skipped - 1..skipped).is_some_and(|last| has_digest(last, &to_value, group.last)) {
            return Admission::Advance { skipped };
        }
        self.ignores_previous = true;
        Admission::Reconnect
    }
}
