//! A page, the stored position, and the rules that decide which records of a fetched page are new. No I/O.
//!
//! A position is usually at a new cursor, and remembers the record before it to detect overlapping pages. A *last page*
//! has no new cursor. The position then stays at its cursor and counts the records that were read, because the page is
//! fetched again and may have grown. A *digest* is a hash of records, or of their ids with `PagedSource::id`.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    cursor::{PageName, json, shown},
    digest::{Identify, digest, has_digest, to_value},
    parts::Part,
    seen::{MAX_IDS, Seen},
};
use crate::{
    connector::author::VersionUpTo,
    error::{Cause, CauseExt as _},
};

/// One response for a [`PagedSource`](super::PagedSource), or one message for a [`StreamSource`](super::StreamSource).
#[derive(Debug, Clone)]
pub struct Page<R, C = String> {
    pub(super) records: Vec<R>,
    pub(super) next: Option<C>,
    pub(super) has_more: Option<bool>,
}

impl<R, C> Page<R, C> {
    /// `next` is the cursor after these records.
    ///
    /// For a last page without one, pass `None`. An empty string and the page's own cursor also mark one. The source
    /// later fetches that page again, checks that it starts with the same records, and reads those that were added.
    /// A page with its own cursor that ends like the page before can stop the job, as a sign of an ignored cursor.
    ///
    /// In a stream, a page without a cursor commits together with the next page that has one.
    pub fn new(records: Vec<R>, next: impl Into<Option<C>>) -> Self {
        Self { records, next: next.into(), has_more: None }
    }

    /// Says whether the API has further records now. By default, it has if the page has a new cursor, except that an
    /// empty page makes a following source wait.
    ///
    /// `false` saves the request for an empty last page. It is required if the API returns a new cursor with every
    /// empty page. In a stream with [`until_end`](super::StreamSource::until_end), `false` marks the last page. Other
    /// streams ignore this.
    #[must_use]
    pub const fn has_more(mut self, has_more: bool) -> Self {
        self.has_more = Some(has_more);
        self
    }
}

/// The position of a [`PagedSource`](super::PagedSource).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PagedPosition<C = String> {
    version: VersionUpTo<2>,
    pub(super) cursor: Option<C>,
    /// The records that were read of a last page. It is 0 at a new cursor.
    pub(super) read: usize,
    /// Identifies those records, or else the record before the cursor. It is 0 if that is unknown.
    digest: u64,
    /// The ids for `skip_seen`. Unless it is empty, it alone decides what is new; `read` and `digest` are still kept.
    #[serde(default, skip_serializing_if = "Seen::is_empty")]
    pub(super) seen: Seen,
    /// The digest of the whole record before the cursor, if `digest` has only its id. Unused in a last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    whole: Option<u64>,
    /// Only for a sink that splits pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) part: Option<Part>,
}

impl<C: fmt::Debug> fmt::Debug for PagedPosition<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PagedPosition {{ cursor: {}, read: {} }}", shown(&format!("{:?}", self.cursor)), self.read)
    }
}

impl<C> PagedPosition<C> {
    pub(super) fn at(cursor: Option<C>) -> Self {
        Self { version: VersionUpTo::default(), cursor, read: 0, digest: 0, seen: Seen::new(), whole: None, part: None }
    }

    /// `part` counts the records that a sink with a transaction per input has taken from the next page. An earlier
    /// release would read the whole page again, so such a position has version 2.
    pub(super) fn with_part(mut self, part: Option<Part>) -> Self {
        self.version = VersionUpTo::clamped(if part.is_some() { 2 } else { 1 });
        self.part = part;
        self
    }

    /// The cursor of the next request.
    pub const fn cursor(&self) -> Option<&C> {
        self.cursor.as_ref()
    }
}

impl<C: Serialize> fmt::Display for PagedPosition<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.read + self.part.map_or(0, |part| part.records), &self.cursor) {
            (0, None) => f.write_str("the start"),
            (0, Some(cursor)) => write!(f, "cursor {}", shown(&json(cursor))),
            (read, _) => write!(f, "record {read} of {}", self.page()),
        }
    }
}

/// What it means if a page has the last record of the one before.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeats {
    /// Without ids, that is either an overlap or an equal event.
    Stop,
    AreDropped,
    AreNew,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Outcome<C> {
    pub(super) end: PagedPosition<C>,
    pub(super) has_more: bool,
    /// For each record of the page.
    pub(super) is_new: Vec<bool>,
    /// The page has a new cursor, and counts as the last only because it repeats the ids of the one before.
    pub(super) is_repeated: bool,
}

impl<C: Serialize> PagedPosition<C> {
    pub(super) fn page(&self) -> PageName {
        self.cursor.as_ref().map_or(PageName::First, |cursor| PageName::At(json(cursor).into()))
    }
}

impl<C: Serialize + Clone + PartialEq> PagedPosition<C> {
    /// The position after the first records of this position's page.
    pub(super) fn within<R>(&self, records: &[R], count: usize, identify: Identify<'_, R>) -> Self {
        match records.get(..count).unwrap_or(records) {
            [] if self.read == 0 => self.clone(),
            read => Self { read: read.len(), digest: digest(read, identify), ..self.clone() },
        }
    }

    fn knows_previous_record(&self) -> bool {
        self.read == 0 && self.digest != 0
    }

    /// Evaluates the page that was fetched at this position. `follows`: the source polls for later records.
    pub(super) fn after<R: Serialize>(
        &self,
        page: &Page<R, C>,
        follows: bool,
        identify: Identify<'_, R>,
        repeats: Repeats,
    ) -> Result<Outcome<C>, Cause> {
        self.check_last_page_unchanged(page, identify)?;
        let overlap = if repeats == Repeats::AreNew { 0 } else { self.overlap(page) };
        // A request that ignores the cursor gets the previous page again: its last record, and the cursor after it.
        let has_same_end = self.knows_previous_record() && digest_of_last(page, identify) == self.digest;
        let has_same_cursor = page.next.is_some() && page.next == self.cursor;
        // An API whose pages begin with the record at the cursor looks the same once it has no other records.
        let is_caught_up = repeats == Repeats::AreDropped && overlap == 1;
        if has_same_end && has_same_cursor && !is_caught_up {
            return Err(Cause::new(format!(
                "{} ends with the same record and cursor as the page before it; check that the request passes the \
                 cursor. If pages overlap, set PagedSource::skip_seen",
                self.page()
            )));
        }
        if overlap > 0 && repeats == Repeats::Stop {
            return Err(Cause::new(format!(
                "{} has the last record of the page before it again. If pages overlap, set PagedSource::skip_seen. If \
                 equal records are separate events, set PagedSource::allow_repeats(true)",
                self.page()
            )));
        }
        let mut outcome = self.advance(page, follows, identify)?;
        outcome.is_new.iter_mut().take(overlap).for_each(|is_new| *is_new = false);
        if outcome.end.cursor != self.cursor {
            let whole = digest_of_last(page, &to_value);
            outcome.end.whole = (whole != outcome.end.digest).then_some(whole);
        }
        Ok(outcome)
    }

    /// The number of records up to the one that ended the page before. An equal id with other content is a later edit.
    fn overlap<R: Serialize>(&self, page: &Page<R, C>) -> usize {
        let previous = self.whole.unwrap_or(self.digest);
        if self.knows_previous_record() { count_through(page, previous, &to_value) } else { 0 }
    }

    /// `after` for `skip_seen`. It recognizes the records that were read by `seen_id`, wherever they are in the page.
    pub(super) fn after_unseen<R: Serialize>(
        &self,
        page: &Page<R, C>,
        follows: bool,
        identify: Identify<'_, R>,
        seen_id: Identify<'_, R>,
    ) -> Result<Outcome<C>, Cause> {
        if page.records.len() > MAX_IDS {
            let why =
                format!("{} has {} records, but skip_seen remembers {MAX_IDS} ids", self.page(), page.records.len());
            return Err(Cause::new(format!("{why}; request smaller pages")));
        }
        let ids = page.records.iter().map(seen_id).map(|id| (!id.is_null()).then(|| digest(&[id], &Value::clone)));
        let Some(ids) = ids.collect::<Option<Vec<u64>>>() else {
            return Err(Cause::new(format!(
                "a record of {} has a null id; correct the function of skip_seen",
                self.page()
            )));
        };
        let mut outcome = self.advance(page, follows, identify)?;
        let (seen, mut is_new) = self.seen.after(&ids).ok_or_else(|| self.overlaps_too_far())?;
        if self.seen.is_empty() {
            // The job may have read a part of this page before it had `skip_seen`.
            self.check_last_page_unchanged(page, identify)?;
            is_new.iter_mut().take(self.read_before(page, identify)).for_each(|is_new| *is_new = false);
        }
        // Some APIs return their last page with a new token each time.
        let has_same_ids = !ids.is_empty() && seen == self.seen;
        outcome.is_repeated = has_same_ids && outcome.has_more && page.has_more.is_none();
        outcome.has_more &= !outcome.is_repeated;
        outcome.end.seen = seen;
        Ok(Outcome { is_new, ..outcome })
    }

    fn overlaps_too_far(&self) -> Cause {
        Cause::new(format!(
            "{} has a record that was read before the {MAX_IDS} ids that skip_seen remembers, so others could be \
             duplicated. Make your function drop such old records, or overlap less",
            self.page()
        ))
    }

    /// How many records at the start of the page were read before `skip_seen` was turned on.
    fn read_before<R: Serialize>(&self, page: &Page<R, C>, identify: Identify<'_, R>) -> usize {
        if !self.knows_previous_record() {
            return self.read;
        }
        // A page that returns its own cursor has not moved past the previous record, so that record's id is enough.
        // With any other `next`, even `None` or an empty string, an equal id could be a later edit.
        if page.next == self.cursor { count_through(page, self.digest, identify) } else { self.overlap(page) }
    }

    fn check_last_page_unchanged<R>(&self, page: &Page<R, C>, identify: Identify<'_, R>) -> Result<(), Cause> {
        let is_unchanged = |read: &[R]| has_digest(read, identify, self.digest);
        if self.read > 0 && !page.records.get(..self.read).is_some_and(is_unchanged) {
            let why = format!(
                "{} no longer starts with the {} records that were read. Return a cursor after the last record, or set \
                 PagedSource::id if records can be edited, or PagedSource::skip_seen if they can move. That prevents \
                 the next stop",
                self.page(),
                self.read
            );
            let remedy = "If records were only edited, or their type or id function has changed, use `accept` to \
                continue after that many. If one was removed or inserted, use `seek --to cursor:VALUE`";
            return Err(Cause::new(why).with_remedy(remedy));
        }
        Ok(())
    }

    fn advance<R>(&self, page: &Page<R, C>, follows: bool, identify: Identify<'_, R>) -> Result<Outcome<C>, Cause> {
        let is_new = (0..page.records.len()).map(|index| index >= self.read).collect();
        let has_moved = |next: &&C| Some(*next) != self.cursor.as_ref() && json(next) != "\"\"";
        match (page.next.as_ref().filter(has_moved), page.has_more) {
            (Some(next), has_more) => {
                let has_more = has_more.unwrap_or(!follows || !page.records.is_empty());
                let end = Self { digest: digest_of_last(page, identify), ..Self::at(Some(next.clone())) };
                Ok(Outcome { end, has_more, is_new, is_repeated: false })
            }
            (None, Some(true)) => Err(Cause::new(format!(
                "{} has has_more(true), but no new cursor; return the cursor after it. If all its records have one \
                 timestamp, request larger pages",
                self.page()
            ))),
            (None, _) => {
                // A last page: keep the cursor, and count all its records as read. `after_unseen` fills `seen` again,
                // so clearing it only drops the ids of a job that has stopped using `skip_seen`.
                let end = Self { seen: Seen::new(), ..self.within(&page.records, usize::MAX, identify) };
                Ok(Outcome { end, has_more: false, is_new, is_repeated: false })
            }
        }
    }
}

/// The number of records up to and including the first with this digest, or 0 if there is none.
fn count_through<R, C>(page: &Page<R, C>, wanted: u64, identify: Identify<'_, R>) -> usize {
    page.records.chunks(1).position(|record| digest(record, identify) == wanted).map_or(0, |index| index + 1)
}

fn digest_of_last<R, C>(page: &Page<R, C>, identify: Identify<'_, R>) -> u64 {
    digest(page.records.rchunks(1).next().unwrap_or_default(), identify)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::connector::position::{decode_position, encode_position};

    fn after(from: &PagedPosition, page: &Page<u8>, follows: bool) -> Result<(String, bool), String> {
        let outcome =
            from.after(page, follows, &|record| json!(record), Repeats::Stop).map_err(|error| error.to_string())?;
        Ok((outcome.end.to_string(), outcome.has_more))
    }

    #[test]
    fn only_a_new_cursor_leads_to_another_page() {
        let from = PagedPosition::at(Some("a".to_owned()));
        let page = |records: &[u8], next: Option<&str>| Page::new(records.to_vec(), next.map(str::to_owned));
        for (page, follows, end, has_more) in [
            (page(&[1], Some("b")), true, r#"cursor "b""#, true),
            (page(&[1], Some("b")).has_more(false), false, r#"cursor "b""#, false),
            (page(&[], Some("b")), false, r#"cursor "b""#, true),
            (page(&[], Some("b")), true, r#"cursor "b""#, false),
            (page(&[], Some("a")), false, r#"cursor "a""#, false),
            (page(&[], None), false, r#"cursor "a""#, false),
        ] {
            assert_eq!(after(&from, &page, follows), Ok((end.to_owned(), has_more)), "{page:?}");
        }
        for next in [None, Some(""), Some("a")] {
            let end = r#"record 2 of the page at cursor "a""#.to_owned();
            assert_eq!(after(&from, &page(&[1, 2], next), false), Ok((end, false)));
            assert!(after(&from, &page(&[1, 2], next).has_more(true), false).unwrap_err().contains("no new cursor"));
        }
    }

    #[test]
    fn a_last_page_may_only_grow() {
        let from = PagedPosition::at(None).within(&[1, 2], 2, &|record: &u8| json!(record));
        assert_eq!(after(&from, &Page::new(vec![1, 2, 3], None), false).unwrap().0, "record 3 of the first page");
        for records in [vec![], vec![1], vec![2, 1], vec![0, 1, 2], vec![12]] {
            assert!(
                after(&from, &Page::new(records, None), false).unwrap_err().contains("no longer starts with the 2")
            );
        }
    }

    #[test]
    fn the_stored_form_is_stable() {
        let records = [json!({"b": [1, "x"], "a": 1.5, "c": null})];
        let position = PagedPosition::at(Some("c7".to_owned())).within(&records, 1, &Value::clone);
        assert_eq!(json(&position), r#"{"version":1,"cursor":"c7","read":1,"digest":12699108600846781991}"#);
        assert_eq!(decode_position(&encode_position(&position).unwrap()), Ok(position));

        let page = Page::new(Vec::from_iter((0..MAX_IDS).map(Value::from)), 1_u8);
        let full = PagedPosition::at(None).after_unseen(&page, true, &Value::clone, &Value::clone).unwrap().end;
        let stored = encode_position(&full).unwrap();
        assert!(stored.len() < 22_000, "{}", stored.len());
        assert_eq!(decode_position(&stored), Ok(full));
    }
}
