//! Turns the pages of a stream into batches that end at a cursor. No I/O.
//!
//! `batch.end` is the position that the job commits after the batch. Every error here stops the job. If the error is
//! marked `after_commit`, the job first commits the batch so far. Otherwise the caller discards the batch. Two flags of
//! `batch.end` are set just before an error, so that this last commit stores them:
//!
//! * `is_shared`: a page at or before the cursor is unread. `StreamSource::read` fails at such a position, also after a
//!   restart, until the operator runs `accept` or `seek`.
//! * `has_other_records`: the feed has repeated the last page with other records. This blocks no read. It tells
//!   `accept` (`relocate.rs`) to clear the digest, so that the next connection drops that page.

use std::{fmt, mem, slice, sync::Arc};

use serde::Serialize;
use serde_json::Value;

use super::{
    order::{Admission, Order},
    position::{Group, StreamPosition},
};
use crate::{
    error::{Cause, CauseExt as _},
    job::sources::paged::{
        DEFAULT_PAGE_BYTES, Page, PagedRecord,
        cursor::{PageName, json, shown},
        digest::{digest, has_digest, to_value},
        kept::Fetched,
        record::json_bytes,
    },
};

const MAX_CURSOR_BYTES: usize = 16 << 10;
const UNIQUE_CURSORS: &str = "a reconnect between them would lose or repeat records. If cursors only grow, call \
    StreamSource::increasing. Otherwise give that cursor only to the page after which the feed resumes";
const CHECK_ORDER: &str = "StreamSource::increasing declares that cursors only grow. Check its key, and parse a number \
    that is given as text. If the feed is not in order, remove that call";
const SAME_ORDER: &str = " in another order, so one of them may not be committed. Add a sequence number to the cursor, \
    or make the feed keep its order";
pub(super) const NEEDS_CURSOR: &str = "a job can commit only at a cursor, so pass one to Page::new";

pub(super) type Batch<R, C> = Fetched<R, StreamPosition<C>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    Continue,
    /// The feed has not repeated the records that `order.rs` expected, so the caller must connect again.
    Reconnect,
    /// It was the last page of a finite stream.
    End,
}

pub(super) struct Assembler<R, C> {
    pub(super) max_bytes: usize,
    pub(super) is_required: Box<dyn Fn(&R) -> bool + Send + Sync>,
    pub(super) is_finite: bool,
    /// Set if cursors only grow. Pages may then share a cursor, and `batch.end.group` counts the records read at it.
    pub(super) order: Option<Order<C>>,
    /// The records of this connection that wait for a cursor.
    pending: Vec<R>,
    pending_bytes: usize,
    /// This connection has completed no page yet.
    is_first: bool,
    /// The index in the open batch at which its last page starts. `None` if no page was appended since `finish`.
    last_page: Option<usize>,
}

impl<R, C> Assembler<R, C> {
    pub(super) fn new() -> Self {
        Self {
            max_bytes: DEFAULT_PAGE_BYTES,
            is_required: Box::new(|_| false),
            is_finite: false,
            order: None,
            pending: Vec::new(),
            pending_bytes: 0,
            is_first: true,
            last_page: None,
        }
    }
}

impl<R: Serialize, C: Serialize + PartialEq> Assembler<R, C> {
    /// Whether any records are pending. Once a page has brought its cursor, this means that the page is not empty.
    pub(super) const fn needs_cursor(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The cursor at which a connection starts.
    pub(super) fn resume_cursor<'a>(&self, at: &'a StreamPosition<C>) -> Option<&'a C> {
        self.order.as_ref().and_then(|order| order.previous(at)).or(at.cursor())
    }

    /// See [`Order::pages_behind`].
    pub(super) fn pages_behind(&self) -> u64 {
        self.order.as_ref().map_or(0, |order| order.pages_behind)
    }

    /// The next connection repeats the records after the last cursor, or has other ones.
    pub(super) fn disconnect(&mut self) {
        self.drop_pending();
        self.is_first = true;
        if let Some(order) = &mut self.order {
            order.disconnect();
        }
    }

    fn drop_pending(&mut self) {
        self.pending.clear();
        self.pending_bytes = 0;
    }

    /// Adds a page to the batch, or holds its records if it has no cursor.
    pub(super) fn add(&mut self, page: Page<R, C>, batch: &mut Batch<R, C>) -> Result<Flow, Cause> {
        let has_records = !page.records.is_empty();
        if has_records {
            self.hold(page.records, &batch.end).map_err(Cause::after_commit)?;
        }
        let text = json(&page.next);
        if text.len() > MAX_CURSOR_BYTES {
            let why = format!("the page after {} has a cursor of {} bytes", batch.end, text.len());
            return Err(Cause::new(format!("{why}; shorten it to {MAX_CURSOR_BYTES} bytes as JSON")).after_commit());
        }
        // An empty string counts as no cursor, as `Page::new` documents.
        let flow = match page.next.filter(|_| text != "\"\"") {
            Some(cursor) => self.complete(cursor, text, has_records, batch)?,
            None => Flow::Continue,
        };
        if flow == Flow::Reconnect || !self.is_finite || page.has_more != Some(false) {
            return Ok(flow);
        }
        if self.needs_cursor() {
            let why = format!("the stream ends with records after {} that have no cursor; {NEEDS_CURSOR}", batch.end);
            return Err(Cause::new(why).after_commit());
        }
        Ok(Flow::End)
    }

    fn hold(&mut self, records: Vec<R>, after: &dyn fmt::Display) -> Result<(), Cause> {
        let Some(bytes) = json_bytes(&records, self.max_bytes - self.pending_bytes)? else {
            return Err(Cause::new(format!(
                "the stream has more than {} bytes of records between {after} and the next cursor; {NEEDS_CURSOR}, or \
                 raise max_page_bytes",
                self.max_bytes
            )));
        };
        self.pending_bytes += bytes;
        self.pending.extend(records);
        Ok(())
    }

    /// Gives the pending records their cursor, which `text` has as JSON.
    fn complete(&mut self, cursor: C, text: String, has_records: bool, batch: &mut Batch<R, C>) -> Result<Flow, Cause> {
        if self.order.as_ref().is_some_and(|order| order.direction(&cursor, &batch.end).is_lt()) {
            // The feed may be repeating pages of this batch. `admit` checks them against the digests, so update those.
            self.finish(batch);
        }
        let Some(order) = &mut self.order else {
            if batch.end.cursor() == Some(&cursor) {
                self.repeat_cursor(has_records, &mut batch.end)?;
            } else {
                batch.end.cursor = Some(cursor);
                batch.end.group = None;
                self.append_pending(0, text, batch);
            }
            return Ok(Flow::Continue);
        };
        match order.admit(&self.pending, &cursor, &text, &mut batch.end) {
            Admission::Drop => self.drop_pending(),
            Admission::Extend { skipped } => {
                batch.end.cursor = Some(cursor);
                self.append_pending(skipped, text, batch);
            }
            Admission::Advance { skipped } => {
                let previous = batch.end.cursor.replace(cursor);
                batch.end.group = Some(Group::after(previous));
                self.append_pending(skipped, text, batch);
            }
            Admission::Reconnect => return Ok(Flow::Reconnect),
            Admission::OutOfOrder => {
                batch.end.is_shared = true;
                let why = format!("a new page with cursor {} follows {}; {CHECK_ORDER}", shown(&text), batch.end);
                return Err(unread_page(why));
            }
            Admission::Reordered => {
                batch.end.is_shared = true;
                return Err(unread_page(format!("the feed has repeated the events at {}{SAME_ORDER}", batch.end)));
            }
        }
        Ok(Flow::Continue)
    }

    fn append_pending(&mut self, skipped: usize, text: String, batch: &mut Batch<R, C>) {
        self.pending.drain(..skipped);
        self.is_first = false;
        self.last_page = Some(batch.records.len());
        batch.end.has_other_records = false;
        batch.end.pages += u64::from(self.needs_cursor());
        batch.bytes += mem::take(&mut self.pending_bytes) + text.len();
        // Pages that share a cursor continue the numbering, so that their dead letters have distinct positions.
        let first_index = batch.end.group.as_ref().map_or(0, |group| group.records);
        if let Some(group) = &mut batch.end.group {
            group.records += self.pending.len();
        }
        let name = PageName::With(text.into());
        for (index, value) in (first_index..).zip(self.pending.drain(..)) {
            let is_required = (self.is_required)(&value);
            batch.records.push(PagedRecord { value: Arc::new(value), page: name.clone(), index, is_required });
        }
    }

    /// Stores the digests of the last page in `batch.end`. This is deferred, so that the other pages need no hashing.
    pub(super) fn finish(&mut self, batch: &mut Batch<R, C>) {
        let Some(page) = self.last_page.take().and_then(|start| batch.records.get(start..)) else { return };
        batch.end.digest = Some(page_digest(page.iter().map(PagedRecord::value)));
        if let Some((group, last)) = batch.end.group.as_mut().zip(page.last()) {
            group.last = digest(slice::from_ref(last.value()), &to_value);
        }
    }

    /// Handles an unchanged cursor without a declared order. `has_records` refers to the page with the cursor alone.
    fn repeat_cursor(&mut self, has_records: bool, at: &mut StreamPosition<C>) -> Result<(), Cause> {
        let is_last_page = || match at.digest {
            Some(digest) => has_digest(&[ends(self.pending.iter())], &Value::clone, digest),
            // `start_at`, `seek` and `accept` leave no digest. They start after the cursor, so its page is not wanted.
            None => has_records,
        };
        if self.is_first && self.needs_cursor() && is_last_page() {
            // The feed starts at its cursor instead of after it.
            self.drop_pending();
            self.is_first = false;
            at.has_other_records = false;
            Ok(())
        } else if self.is_first && self.needs_cursor() {
            at.has_other_records = at.digest.is_some();
            let why = format!(
                "the stream starts with a page that has {at} again, but other records. If they are new, give that page \
                 another cursor or none, or call StreamSource::increasing"
            );
            let remedy = "If it is the last page again, and only the record type has changed, use `accept`";
            Err(Cause::new(why).with_remedy(remedy).after_commit())
        } else if !has_records {
            // A heartbeat.
            Ok(())
        } else if self.last_page.is_some() {
            // The first page with this cursor is in the open batch. Discarding that keeps the job before both pages.
            Err(Cause::new(format!("two pages have {at}; {UNIQUE_CURSORS}")))
        } else {
            // The first page has already gone to the job, so only the flag keeps a restart from skipping this one.
            at.is_shared = true;
            Err(self.shared_cursor(at))
        }
    }

    /// The error for a position with `is_shared`. A group without an order is from a run that called `increasing`.
    pub(super) fn shared_cursor(&self, at: &StreamPosition<C>) -> Cause {
        unread_page(match self.order {
            Some(_) => format!("a page at or before {at} is not committed; {CHECK_ORDER}"),
            None if at.group.is_some() => format!("a page at or before {at} is not committed"),
            None => format!("two pages have {at}, and only the first is committed; {UNIQUE_CURSORS}"),
        })
    }
}

fn unread_page(why: String) -> Cause {
    let remedy =
        "Then use `accept` to continue after this cursor, which may skip that page, or `seek --to cursor:VALUE`";
    Cause::new(why).with_remedy(remedy).after_commit()
}

/// A page can be large, so only its size and its ends identify it.
pub(super) fn ends<'a, R: Serialize + 'a>(
    mut records: impl DoubleEndedIterator<Item = &'a R> + ExactSizeIterator,
) -> Value {
    to_value(&(records.len(), records.next(), records.next_back()))
}

pub(super) fn page_digest<'a, R: Serialize + 'a>(
    records: impl DoubleEndedIterator<Item = &'a R> + ExactSizeIterator,
) -> u64 {
    digest(&[ends(records)], &Value::clone)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Pages<'a> = &'a [(&'a [u8], Option<u8>)];

    /// The records and the position after these pages of one connection.
    fn assemble_from(
        assembler: &mut Assembler<u8, u8>,
        start: StreamPosition<u8>,
        pages: Pages<'_>,
    ) -> Result<(Vec<u8>, StreamPosition<u8>), Cause> {
        let mut batch = Batch { end: start.clone(), start, records: Vec::new(), bytes: 0, has_more: false };
        assembler.disconnect();
        for (records, cursor) in pages {
            if assembler.add(Page::new(records.to_vec(), *cursor), &mut batch)? != Flow::Continue {
                break;
            }
        }
        assembler.finish(&mut batch);
        Ok((batch.records.iter().map(|record| *record.value).collect(), batch.end))
    }

    fn after_page(records: &[u8], cursor: u8) -> StreamPosition<u8> {
        StreamPosition { digest: Some(page_digest(records.iter())), ..StreamPosition::at(Some(cursor)) }
    }

    fn assemble(pages: Pages<'_>) -> Result<(Vec<u8>, StreamPosition<u8>), Cause> {
        assemble_from(&mut Assembler::new(), after_page(&[1, 2], 5), pages)
    }

    fn increasing() -> Assembler<u8, u8> {
        Assembler { order: Some(Order::new(Box::new(u8::cmp))), ..Assembler::new() }
    }

    /// The new records of a second connection, after a first from cursor 4 that has read 1, 2 and 3 up to cursor 7.
    fn resume(pages: Pages<'_>) -> (Vec<u8>, Option<u8>) {
        let first: Pages<'_> = &[(&[1, 2], Some(7)), (&[3], Some(7))];
        let (_, position) = assemble_from(&mut increasing(), StreamPosition::at(Some(4)), first).unwrap();
        let mut assembler = increasing();
        assert_eq!(assembler.resume_cursor(&position), Some(&4));
        let (records, end) = assemble_from(&mut assembler, position, pages).unwrap();
        (records, assembler.resume_cursor(&end).copied())
    }

    #[test]
    fn a_batch_ends_at_a_cursor_which_may_return() {
        let pages = assemble(&[(&[1], None), (&[], Some(6)), (&[], Some(6)), (&[2], Some(5)), (&[3], None)]);
        assert_eq!(pages.unwrap(), (vec![1, 2], StreamPosition { pages: 2, ..after_page(&[2], 5) }));
    }

    #[test]
    fn only_the_first_page_may_repeat_a_cursor() {
        assert_eq!(assemble(&[(&[], Some(5)), (&[1], None), (&[2], Some(5)), (&[3], Some(6))]).unwrap().0, [3]);
        for first in [5, 6] {
            assert_eq!(
                assemble(&[(&[1, 2], Some(first)), (&[3, 4], Some(first))]).unwrap_err().commits_first(),
                first == 5
            );
        }
        assert!(assemble(&[(&[1], Some(5))]).is_err() && assemble(&[(&[0, 1], Some(5))]).is_err());
        assert!(assemble(&[(&[1], None), (&[], Some(5))]).is_err());
    }

    #[test]
    fn an_increasing_stream_drops_exactly_the_counted_records() {
        let overlap: Pages<'_> =
            &[(&[9], Some(3)), (&[9], Some(4)), (&[1, 2], Some(7)), (&[3], Some(7)), (&[4], Some(7))];
        assert_eq!(resume(overlap), (vec![4], Some(4)));
        assert_eq!(resume(&[(&[1], Some(5)), (&[2, 3, 4], Some(7))]), (vec![4], Some(4)), "smaller pages");
        assert_eq!(resume(&[(&[1, 2, 3, 4], Some(8))]), (vec![4], Some(7)), "a larger page");
    }

    #[test]
    fn a_feed_that_lacks_the_counted_records_is_read_from_the_last_cursor() {
        assert_eq!(resume(&[(&[4, 5, 6, 7], Some(8))]), (vec![], Some(7)));
        assert_eq!(resume(&[(&[4], Some(8))]), (vec![], Some(7)));
    }

    #[test]
    fn a_late_event_is_not_counted_as_a_repeat() {
        for late in [&[8][..], &[8, 9], &[8, 9, 10, 11]] {
            let pages: Pages<'_> = &[(late, Some(6)), (&[1, 2], Some(7)), (&[3], Some(7)), (&[4], Some(7))];
            assert_eq!(resume(pages).0, [4]);
        }
    }

    #[test]
    fn the_last_record_corrects_the_count() {
        let first: Pages<'_> = &[(&[1, 2, 2, 3], Some(7))];
        let read = |pages: Pages<'_>| {
            let mut assembler = increasing();
            let (_, position) = assemble_from(&mut assembler, StreamPosition::at(Some(4)), first).unwrap();
            let (before, position) = assemble_from(&mut assembler, position, pages)?;
            let (after, _) = assemble_from(&mut assembler, position, pages)?;
            Ok::<_, Cause>([before, after].concat())
        };
        assert_eq!(read(&[(&[2, 2, 3], Some(7)), (&[4], Some(8))]).unwrap(), [4], "one is deleted");
        assert_eq!(read(&[(&[3, 4], Some(7)), (&[5], Some(8))]).unwrap(), [4, 5], "three are deleted");
        assert_eq!(read(&[(&[3, 3, 3, 3], Some(7)), (&[3], Some(7))]).unwrap(), [3], "equal records");
        assert_eq!(read(&[(&[11, 12, 12, 13], Some(7)), (&[4], Some(7))]).unwrap(), [4], "all have changed");
        for first in [[4, 1, 2, 2], [3, 1, 2, 2]] {
            let reordered = read(&[(&first, Some(7)), (&[3], Some(7))]).unwrap_err();
            assert!(reordered.to_string().contains("at cursor 7 in another order"), "{reordered}");
        }
    }

    #[test]
    fn a_position_from_before_the_declaration_has_read_one_page_of_its_cursor() {
        let pages: Pages<'_> = &[(&[9], Some(4)), (&[1, 2], Some(5)), (&[3], Some(5)), (&[4], Some(6))];
        let read = |start| assemble_from(&mut increasing(), start, pages).unwrap().0;
        assert_eq!(read(after_page(&[1, 2], 5)), [3, 4]);
        assert_eq!(read(after_page(&[], 5)), [1, 2, 3, 4]);
        assert_eq!(read(StreamPosition::at(Some(5))), [4]);
    }

    #[test]
    fn a_step_back_within_a_connection_is_dropped_only_if_its_cursor_was_read() {
        let read = |back: u8| {
            let pages: Pages<'_> =
                &[(&[1], Some(2)), (&[2], Some(4)), (&[1], Some(back)), (&[2], Some(4)), (&[3], Some(6))];
            assemble_from(&mut increasing(), StreamPosition::at(None), pages).map(|(records, _)| records)
        };
        assert_eq!(read(2).unwrap(), [1, 2, 3]);
        assert!(read(3).unwrap_err().to_string().contains("a new page with cursor 3 follows cursor 4"));
    }
}
