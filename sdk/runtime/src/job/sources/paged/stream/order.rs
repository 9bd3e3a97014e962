//! Finds the new records of a stream whose cursors only grow. No I/O.
//!
//! A connection can end between two events that share a cursor, and a feed that resumes after that cursor would omit
//! the second. Therefore:
//!
//! 1. The position's `group` has the previous cursor, and counts the records after it.
//! 2. Each connection starts at that previous cursor.
//! 3. Pages up to the previous cursor are dropped, and then as many records as the position has counted.
//! 4. The digest of the last counted record shows whether the feed has divided, lost or reordered those records.
//!
//! For example, the job has read `a` at cursor 4, and `b` and `c` at 5. It reconnects at 4 and drops two records at 5.
//! If the feed sends `b c d`, then `d` is new. If it sends `c d`, the job stops, because `d` may be new or reordered.

use std::{cmp::Ordering, collections::VecDeque, slice};

use serde::Serialize;
use siphasher::sip::SipHasher13;

use super::{
    assembler::page_digest,
    position::{Group, StreamPosition},
};
use crate::job::sources::paged::digest::{digest, has_digest, to_value};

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
    /// It has a later cursor. Its records are new, except for the first `skipped`.
    Advance { skipped: usize },
    /// The feed has not repeated the counted records. The next connection has a lower count, or starts at the
    /// position's cursor.
    Reconnect,
    /// It is new, but has an earlier cursor.
    OutOfOrder,
    /// The last counted record has moved, so a new record may have been dropped.
    Reordered,
}

/// What a connection has repeated since the previous cursor.
#[derive(Debug, Clone, Copy, Default)]
struct Replay {
    /// The records before the position's cursor. They are either counted ones in smaller pages, or late events.
    before_cursor: usize,
    /// The records dropped at the position's cursor, or the whole count if earlier pages have had all counted ones.
    at_cursor: usize,
    /// The value of `at_cursor` at the record that has the digest `Group::last`, if that has come.
    last_found: Option<usize>,
}

impl Replay {
    /// How many records of the next page are counted ones, if the count and the digest agree that they end there.
    fn counted_prefix<R: Serialize, C>(&self, records: &[R], group: &Group<C>) -> Option<usize> {
        let end = group.records.checked_sub(self.before_cursor + self.at_cursor)?;
        has_digest(records.get(end.checked_sub(1)?..end)?, &to_value, group.last).then_some(end)
    }

    /// `last_found`, if more records were dropped after the last counted one.
    fn last_found_early(&self) -> Option<usize> {
        self.last_found.filter(|found| *found < self.at_cursor)
    }
}

pub(super) struct Order<C> {
    pub(super) compare: Compare<C>,
    /// `None` once this connection has reached the position.
    replay: Option<Replay>,
    /// The digest of the last counted record, if the replay has not had it.
    unseen_last: Option<u64>,
    /// The latest pages of this connection that are all before the position.
    pub(super) pages_behind: u64,
    /// The feed cannot repeat the records after the previous cursor, for example because that has expired.
    pub(super) ignores_previous: bool,
    /// Hashes of the latest cursors.
    recent: VecDeque<u64>,
}

impl<C> Order<C> {
    pub(super) fn new(compare: Compare<C>) -> Self {
        let replay = Some(Replay::default());
        Self { compare, replay, unseen_last: None, pages_behind: 0, ignores_previous: false, recent: VecDeque::new() }
    }

    /// The cursor at which a connection starts, if that is not the position's own.
    pub(super) fn previous<'a>(&self, at: &'a StreamPosition<C>) -> Option<&'a C> {
        at.group.as_ref().filter(|_| !self.ignores_previous)?.previous.as_ref()
    }

    pub(super) fn disconnect(&mut self) {
        self.replay = Some(Replay::default());
        self.pages_behind = 0;
    }

    pub(super) fn direction(&self, cursor: &C, at: &StreamPosition<C>) -> Ordering {
        at.cursor().map_or(Ordering::Greater, |current| (self.compare)(cursor, current))
    }

    /// `text` is the cursor as JSON.
    pub(super) fn admit<R: Serialize>(
        &mut self,
        records: &[R],
        cursor: &C,
        text: &str,
        at: &mut StreamPosition<C>,
    ) -> Admission {
        let direction = self.direction(cursor, at);
        let hash = SipHasher13::new().hash(text.as_bytes());
        if direction.is_le() && records.is_empty() {
            // A heartbeat.
            return Admission::Drop;
        }
        if direction.is_lt() && self.replay.is_none() {
            if !self.recent.contains(&hash) {
                return Admission::OutOfOrder;
            }
            // The client library has reconnected by itself.
            self.disconnect();
        }
        if direction.is_ge() {
            self.pages_behind = 0;
        }
        let admission = match (direction, self.replay) {
            (Ordering::Less, _) => self.admit_earlier(records, cursor, at),
            (Ordering::Equal, Some(replay)) => self.admit_same(records, replay, at),
            (Ordering::Equal, None) => self.admit_new_at_cursor(records, 0),
            (Ordering::Greater, Some(replay)) => self.admit_later(records, replay, at),
            (Ordering::Greater, None) => Admission::Advance { skipped: 0 },
        };
        if matches!(admission, Admission::Advance { .. }) {
            self.replay = None;
            self.unseen_last = None;
            self.ignores_previous = false;
            if self.recent.len() == REMEMBERED_CURSORS {
                self.recent.pop_front();
            }
            self.recent.push_back(hash);
        }
        admission
    }

    fn admit_earlier<R: Serialize>(&mut self, records: &[R], cursor: &C, at: &StreamPosition<C>) -> Admission {
        self.pages_behind += 1;
        let follows_previous = self.previous(at).is_some_and(|previous| (self.compare)(cursor, previous).is_gt());
        if let Some((replay, group)) = self.replay.as_mut().zip(at.group.as_ref()).filter(|_| follows_previous) {
            if replay.counted_prefix(records, group).is_some() {
                // All counted records have come under earlier cursors, so none is left to drop at the position's own.
                replay.at_cursor = group.records;
            }
            replay.before_cursor += records.len();
        }
        Admission::Drop
    }

    fn admit_same<R: Serialize>(&mut self, records: &[R], mut replay: Replay, at: &mut StreamPosition<C>) -> Admission {
        let group = match (&mut at.group, at.digest) {
            (Some(group), _) => group,
            // `start_at` and `seek` start after all records of their cursor.
            (None, None) => return Admission::Drop,
            // Before the program called `increasing`, a cursor had a single page. `at.digest` identifies that page.
            (group @ None, Some(digest)) => {
                let counted = if digest == page_digest::<R>([].iter()) { 0 } else { records.len() };
                group.insert(Group { records: counted, ..Group::after(None) })
            }
        };
        // Pages with earlier cursors count as repeats only if the digest confirms that.
        let counted_prefix = if replay.before_cursor > 0 { replay.counted_prefix(records, group) } else { None };
        let to_drop = counted_prefix.unwrap_or(group.records.saturating_sub(replay.at_cursor));
        let repeats = records.get(..to_drop).unwrap_or(records);
        if let Some(index) = repeats.iter().rposition(|record| has_exact_digest(record, group.last)) {
            replay.last_found = Some(replay.at_cursor + index + 1);
        }
        replay.at_cursor += repeats.len();
        if to_drop > records.len() {
            self.replay = Some(replay);
            return Admission::Drop;
        }
        // The extra dropped records are either counted ones in another order, or new ones in place of deleted ones.
        // Dropping them could lose records and reading them could duplicate some, so the job stops.
        if counted_prefix.is_none() && replay.last_found_early().is_some() {
            return Admission::Reordered;
        }
        self.replay = None;
        // A record may differ in each connection, as with a time of receipt. The count therefore holds until it is
        // disproved.
        self.unseen_last = (replay.last_found.is_none() && to_drop > 0).then_some(group.last);
        match records.get(to_drop..) {
            Some([]) | None => Admission::Drop,
            Some(new) => self.admit_new_at_cursor(new, to_drop),
        }
    }

    fn admit_new_at_cursor<R: Serialize>(&self, new: &[R], skipped: usize) -> Admission {
        let is_reordered = self.unseen_last.is_some_and(|last| new.iter().any(|record| has_exact_digest(record, last)));
        if is_reordered { Admission::Reordered } else { Admission::Extend { skipped } }
    }

    fn admit_later<R: Serialize>(&mut self, records: &[R], replay: Replay, at: &mut StreamPosition<C>) -> Admission {
        let has_previous = self.previous(at).is_some();
        let Some(group) = at.group.as_mut().filter(|group| replay.at_cursor < group.records) else {
            return Admission::Advance { skipped: 0 }; // No counted record is outstanding, so this page repeats none.
        };
        // The cursor has ended short of the count, so the feed has deleted counted records. Those dropped after the
        // last counted one are taken as new, and a connection with the lower count reads them.
        if let Some(lower_count) = replay.last_found_early() {
            group.records = lower_count;
            return Admission::Reconnect;
        }
        // A connection from the position's own cursor need not repeat anything. Or the last counted record was the last
        // one dropped, so no new record was dropped and no counted one follows.
        if !has_previous || replay.last_found.is_some() {
            return Admission::Advance { skipped: 0 };
        }
        // The feed has either joined the counted records with later ones, or it no longer has them.
        if let Some(skipped) = replay.counted_prefix(records, group) {
            return Admission::Advance { skipped }; // The count and the digest agree on where the new records start.
        }
        self.ignores_previous = true;
        Admission::Reconnect
    }
}

/// Unlike `has_digest`, this skips the costly search for fields that the record's type has gained since.
fn has_exact_digest<R: Serialize>(record: &R, expected: u64) -> bool {
    digest(slice::from_ref(record), &to_value) == expected
}
