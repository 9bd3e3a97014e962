//! A page, the position between two pages, and the rule that leads from one position to the next.

use std::{fmt, hash::Hasher as _};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use siphasher::sip::SipHasher13;

use crate::{connector::author::Version, error::Cause};

/// One response of a paged API. See [`PagedSource`](super::PagedSource).
#[derive(Debug, Clone)]
pub struct Page<R, C = String> {
    pub(super) records: Vec<R>,
    next: Option<C>,
    has_more: Option<bool>,
}

impl<R, C> Page<R, C> {
    /// `next` is the cursor after these records.
    ///
    /// For a last page without one, pass `None`. An empty string and the page's own cursor mean the same. The source later
    /// fetches that page again, checks that it starts with the same records, and reads those that were added.
    pub fn new(records: Vec<R>, next: impl Into<Option<C>>) -> Self {
        Self { records, next: next.into(), has_more: None }
    }

    /// Says whether the API has further records now. By default, it has if the page has a new cursor, except that an empty page
    /// makes a following source wait.
    ///
    /// `false` saves the request for an empty last page. It is required if the API returns a new cursor with every empty page.
    #[must_use]
    pub const fn has_more(mut self, has_more: bool) -> Self {
        self.has_more = Some(has_more);
        self
    }
}

/// The position of a [`PagedSource`](super::PagedSource).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PagedPosition<C = String> {
    version: Version<1>,
    pub(super) cursor: Option<C>,
    /// The records that were read of the page at `cursor`, which had no next cursor then.
    pub(super) read: usize,
    /// Identifies those records, or else the record before the cursor. It is 0 if that is unknown.
    digest: u64,
}

impl<C> PagedPosition<C> {
    pub(super) const fn at(cursor: Option<C>) -> Self {
        Self { version: Version, cursor, read: 0, digest: 0 }
    }

    /// The cursor of the next request.
    pub const fn cursor(&self) -> Option<&C> {
        self.cursor.as_ref()
    }
}

impl<C: Serialize> fmt::Display for PagedPosition<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.read, &self.cursor) {
            (0, None) => f.write_str("the start"),
            (0, Some(cursor)) => write!(f, "cursor {}", json(cursor)),
            (read, _) => write!(f, "record {read} of {}", self.page()),
        }
    }
}

/// Maps a record to the value that identifies it.
pub(super) type Identify<'a, R> = &'a dyn Fn(&R) -> Value;

/// What reading a page leads to.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Outcome<C> {
    pub(super) end: PagedPosition<C>,
    pub(super) has_more: bool,
}

impl<C: Serialize> PagedPosition<C> {
    /// Names the page that is fetched from here.
    pub(super) fn page(&self) -> String {
        self.cursor
            .as_ref()
            .map_or("the first page".to_owned(), |cursor| format!("the page at cursor {}", json(cursor)))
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

    pub(super) fn after<R>(
        &self,
        page: &Page<R, C>,
        follows: bool,
        identify: Identify<'_, R>,
    ) -> Result<Outcome<C>, Cause> {
        if self.within(&page.records, self.read, identify) != *self {
            let why = format!(
                "{} no longer starts with the {} records that were read. Return a cursor after the last record, or set \
                 PagedSource::id if records can be edited",
                self.page(),
                self.read
            );
            let remedy = "If records were only edited, or their type or id function has changed, use `accept` to continue after \
                          that many. If one was removed or inserted, use `seek --to cursor:VALUE`";
            return Err(Cause::new(why).with_remedy(remedy));
        }
        let last = digest(page.records.rchunks(1).next().unwrap_or_default(), identify);
        if page.next.is_some() && page.next == self.cursor && self.read == 0 && self.digest != 0 && last == self.digest
        {
            return Err(Cause::new(format!(
                "{} ends with the same record and cursor as the page before it; check that the request passes the cursor",
                self.page()
            )));
        }
        let is_new = |next: &&C| Some(*next) != self.cursor.as_ref() && json(next) != "\"\"";
        match (page.next.as_ref().filter(is_new), page.has_more) {
            (Some(next), has_more) => {
                let has_more = has_more.unwrap_or(!follows || !page.records.is_empty());
                Ok(Outcome { end: Self { digest: last, ..Self::at(Some(next.clone())) }, has_more })
            }
            (None, Some(true)) => Err(Cause::new(format!(
                "{} has has_more(true), but no new cursor; return the cursor after it",
                self.page()
            ))),
            (None, _) => Ok(Outcome { end: self.within(&page.records, usize::MAX, identify), has_more: false }),
        }
    }
}

fn digest<R>(records: &[R], identify: Identify<'_, R>) -> u64 {
    let mut hasher = SipHasher13::new();
    records.iter().for_each(|record| hash(&identify(record), &mut hasher));
    if records.is_empty() { 0 } else { hasher.finish() }
}

fn json(cursor: &impl Serialize) -> String {
    serde_json::to_string(cursor).unwrap_or_default()
}

/// The digest is stored, so it must not depend on the order of a map. Null fields are left out, so that a record type can
/// gain an optional field.
fn hash(value: &Value, hasher: &mut SipHasher13) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| hash(item, hasher)),
        Value::Object(members) => {
            let mut members = Vec::from_iter(members.iter().filter(|(_, value)| !value.is_null()));
            members.sort_by_key(|(name, _)| *name);
            for (name, value) in members {
                hasher.write(name.as_bytes());
                hasher.write(b":");
                hash(value, hasher);
            }
        }
        scalar => hasher.write(scalar.to_string().as_bytes()),
    }
    hasher.write(&[0]);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::connector::position::{decode_position, encode_position};

    fn after(from: &PagedPosition, page: &Page<u8>, follows: bool) -> Result<(String, bool), String> {
        let outcome = from.after(page, follows, &|record| json!(record)).map_err(|error| error.to_string())?;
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
    }
}
