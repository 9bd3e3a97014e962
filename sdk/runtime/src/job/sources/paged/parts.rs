//! Hands out a page one record at a time, for a sink that needs a transaction per input. No I/O.
//!
//! No cursor leads into a page. A position inside one therefore has the cursor before it, and counts the records that
//! were read. After a restart, the source gets that page again and drops as many.

use std::{collections::VecDeque, slice};

use serde::{Deserialize, Serialize};

use super::{
    PagedRecord,
    digest::{Identify, digest, has_digest},
};
use crate::error::{Cause, CauseExt as _};

const CHANGED: &str = "If its records were only edited, use `accept` to continue after that many. If one was removed \
    or inserted, use `seek --to cursor:VALUE`";

/// The first records of the page after a position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) records: usize,
    /// The digest of the last one. `accept` removes it.
    last: Option<u64>,
}

impl Part {
    pub(super) const fn accepted(self) -> Self {
        Self { last: None, ..self }
    }
}

pub(super) struct PageSplitter<R, P> {
    pub(super) splits: bool, // Without it, a page is returned whole, apart from a part that was already read.
    /// The position before the page that is partly read, and that part.
    partial_page: Option<(P, Part)>,
    /// The rest of that page. It is empty after a seek, until the page has arrived again.
    unread: VecDeque<PagedRecord<R>>,
}

impl<R, P> PageSplitter<R, P> {
    pub(super) const fn new() -> Self {
        Self { splits: false, partial_page: None, unread: VecDeque::new() }
    }

    pub(super) fn seek(&mut self, partial_page: Option<(P, Part)>) {
        self.partial_page = partial_page;
        self.unread.clear();
    }

    pub(super) const fn partial_page(&self) -> Option<&(P, Part)> {
        self.partial_page.as_ref()
    }

    pub(super) fn next(&mut self, identify: Identify<'_, R>) -> Option<PagedRecord<R>> {
        let record = self.unread.pop_front()?;
        if self.unread.is_empty() {
            self.partial_page = None;
        } else if let Some((_, part)) = &mut self.partial_page {
            part.records += 1;
            part.last = Some(digest(slice::from_ref(record.value()), identify));
        }
        Some(record)
    }

    /// Takes the page that follows `start`, and returns the records to read now.
    pub(super) fn begin(
        &mut self,
        start: P,
        mut records: Vec<PagedRecord<R>>,
        identify: Identify<'_, R>,
    ) -> Result<Vec<PagedRecord<R>>, Cause> {
        if records.is_empty() {
            return Ok(records);
        }
        let read = self.partial_page.as_ref().map_or(Part { records: 0, last: None }, |(_, part)| *part);
        if let Some(expected) = read.last {
            let last = read.records.checked_sub(1).and_then(|index| records.get(index));
            if !last.is_some_and(|last| has_digest(slice::from_ref(last.value()), identify, expected)) {
                let why =
                    format!("the next page no longer starts with the {} records that were read of it", read.records);
                return Err(Cause::new(why).with_remedy(CHANGED));
            }
        }
        records.drain(..read.records.min(records.len()));
        if !self.splits || records.len() < 2 {
            self.partial_page = None;
            return Ok(records);
        }
        self.partial_page = Some((start, read));
        self.unread = records.into();
        Ok(self.next(identify).into_iter().collect())
    }
}
