//! Turns the pages of a stream into batches that end at a cursor. No I/O.

use std::{fmt, mem, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    connector::author::Version,
    error::Cause,
    job::sources::paged::{
        DEFAULT_PAGE_BYTES, Page, PagedRecord,
        cursor::{PageName, json, shown},
        kept::Fetched,
        page::digest,
        record::json_bytes,
    },
};

const MAX_CURSOR_BYTES: usize = 16 << 10;
const UNIQUE_CURSORS: &str = "a reconnect between them would lose or repeat records, so give that cursor only to the page after which the feed resumes";
pub(super) const NEEDS_CURSOR: &str = "a job can commit only at a cursor, so pass one to Page::new";

/// The position of a [`StreamSource`](super::StreamSource).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamPosition<C = String> {
    version: Version<1>,
    cursor: Option<C>,
    /// Counts the pages with records, because a cursor returns when a chain undoes a block.
    pages: u64,
    /// Identifies the last page. It is unknown after `start_at` and `seek`.
    digest: Option<u64>,
    /// Unread records have this cursor too. It is stored, because a restart would otherwise skip them.
    pub(super) is_shared: bool,
}

impl<C> StreamPosition<C> {
    pub(super) const fn at(cursor: Option<C>) -> Self {
        Self { version: Version, cursor, pages: 0, digest: None, is_shared: false }
    }

    /// The cursor after the last page.
    pub const fn cursor(&self) -> Option<&C> {
        self.cursor.as_ref()
    }
}

impl<C: Serialize> fmt::Display for StreamPosition<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.cursor {
            Some(cursor) => write!(f, "cursor {}", shown(&json(cursor))),
            None => f.write_str("the start"),
        }
    }
}

impl<C: fmt::Debug> fmt::Debug for StreamPosition<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StreamPosition {{ cursor: {}, pages: {} }}", shown(&format!("{:?}", self.cursor)), self.pages)
    }
}

pub(super) type Batch<R, C> = Fetched<R, StreamPosition<C>>;

pub(super) struct Assembler<R> {
    pub(super) max_bytes: usize,
    pub(super) is_required: Box<dyn Fn(&R) -> bool + Send + Sync>,
    /// The records of this connection that wait for a cursor.
    pending: Vec<R>,
    pending_bytes: usize,
    /// This connection has completed no page yet.
    is_first: bool,
    /// Where the last page starts in the open batch.
    last_page: Option<usize>,
}

impl<R: Serialize> Assembler<R> {
    pub(super) fn new() -> Self {
        Self {
            max_bytes: DEFAULT_PAGE_BYTES,
            is_required: Box::new(|_| false),
            pending: Vec::new(),
            pending_bytes: 0,
            is_first: true,
            last_page: None,
        }
    }

    pub(super) const fn needs_cursor(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The next connection repeats the records after the last cursor, or has other ones.
    pub(super) fn disconnect(&mut self) {
        self.pending.clear();
        self.pending_bytes = 0;
        self.is_first = true;
    }

    /// After an error, the batch is valid only if that error commits first.
    pub(super) fn add<C: Serialize + PartialEq>(
        &mut self,
        page: Page<R, C>,
        batch: &mut Batch<R, C>,
    ) -> Result<(), Cause> {
        let has_records = !page.records.is_empty();
        if has_records {
            self.hold(page.records, &batch.end).map_err(Cause::after_commit)?;
        }
        let text = json(&page.next);
        if page.next.is_none() || text == "\"\"" {
            return Ok(());
        }
        if text.len() > MAX_CURSOR_BYTES {
            let why = format!("the page after {} has a cursor of {} bytes", batch.end, text.len());
            return Err(Cause::new(format!("{why}; shorten it to {MAX_CURSOR_BYTES} bytes as JSON")).after_commit());
        }
        if page.next == batch.end.cursor {
            return self.repeat_cursor(has_records, &mut batch.end);
        }
        self.is_first = false;
        batch.end.cursor = page.next;
        self.last_page = Some(batch.records.len());
        batch.end.pages += u64::from(self.needs_cursor());
        batch.bytes += mem::take(&mut self.pending_bytes) + text.len();
        let name = PageName::With(text.into());
        for (index, value) in self.pending.drain(..).enumerate() {
            let is_required = (self.is_required)(&value);
            batch.records.push(PagedRecord { value: Arc::new(value), page: name.clone(), index, is_required });
        }
        Ok(())
    }

    fn hold(&mut self, records: Vec<R>, after: &dyn fmt::Display) -> Result<(), Cause> {
        let Some(bytes) = json_bytes(&records, self.max_bytes - self.pending_bytes)? else {
            return Err(Cause::new(format!(
                "the stream has more than {} bytes of records between {after} and the next cursor; {NEEDS_CURSOR}, or raise max_page_bytes",
                self.max_bytes
            )));
        };
        self.pending_bytes += bytes;
        self.pending.extend(records);
        Ok(())
    }

    /// Ends a batch.
    pub(super) fn finish<C>(&mut self, batch: &mut Batch<R, C>) {
        if let Some(start) = self.last_page.take() {
            batch.end.digest = Some(identify(batch.records.iter().skip(start).map(PagedRecord::value)));
        }
    }

    fn repeat_cursor<C: Serialize>(&mut self, has_records: bool, at: &mut StreamPosition<C>) -> Result<(), Cause> {
        let is_last_page = || at.digest.is_none_or(|digest| digest == identify(self.pending.iter()));
        if self.is_first && self.needs_cursor() && (has_records || at.digest.is_some()) && is_last_page() {
            // The feed starts at its cursor instead of after it.
            self.disconnect();
            self.is_first = false;
            Ok(())
        } else if self.is_first && self.needs_cursor() {
            Err(Cause::new(format!(
                "the stream starts with a page that has {at} again, but other records. If it repeats the last page, skip it in your \
                 function. If its records are new, give it another cursor, or none"
            )))
        } else if !has_records {
            // A heartbeat.
            Ok(())
        } else if self.last_page.is_some() {
            // Discarding this batch keeps the job before both pages.
            Err(Cause::new(format!("two pages have {at}; {UNIQUE_CURSORS}")))
        } else {
            at.is_shared = true;
            Err(shared_cursor(at))
        }
    }
}

pub(super) fn shared_cursor(at: &dyn fmt::Display) -> Cause {
    let why = format!("two pages have {at}, and only the first is committed; {UNIQUE_CURSORS}");
    let remedy =
        "Then use `accept` to continue after this cursor, which may skip the second page, or `seek --to cursor:VALUE`";
    Cause::new(why).with_remedy(remedy).after_commit()
}

/// A page can be large, so only its size and its ends count.
fn identify<'a, R: Serialize + 'a>(mut records: impl DoubleEndedIterator<Item = &'a R> + ExactSizeIterator) -> u64 {
    digest(&[(records.len(), records.next(), records.next_back())], &|ends| {
        serde_json::to_value(ends).unwrap_or_default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records and the position after these pages of a connection from cursor 5.
    fn assemble(pages: &[(&[u8], Option<u8>)]) -> Result<(Vec<u8>, String), Cause> {
        let start = StreamPosition { digest: Some(identify([1, 2].iter())), ..StreamPosition::at(Some(5)) };
        let mut batch = Batch { end: start.clone(), start, records: Vec::new(), bytes: 0, has_more: false };
        let mut assembler = Assembler::new();
        for (records, cursor) in pages {
            assembler.add(Page::<u8, u8>::new(records.to_vec(), *cursor), &mut batch)?;
        }
        batch.end.digest = None;
        Ok((batch.records.iter().map(|record| *record.value).collect(), json(&batch.end)))
    }

    #[test]
    fn a_batch_ends_at_a_cursor_which_may_return() {
        let pages = assemble(&[(&[1], None), (&[], Some(6)), (&[], Some(6)), (&[2], Some(5)), (&[3], None)]);
        assert_eq!(
            pages.unwrap(),
            (vec![1, 2], r#"{"version":1,"cursor":5,"pages":2,"digest":null,"is_shared":false}"#.to_owned())
        );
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
}
