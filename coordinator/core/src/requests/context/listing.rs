//! Helpers for listings: page sizes, page tokens, and skipping the names that the caller has no permission to see.

use std::{borrow::Borrow, ops::Bound};

use ratified_protocol::{Code, List, NameSet, Problem};

use super::response::Rejection;
use crate::{
    state::NameRange,
    types::{Page, Revision},
};

const DEFAULT_PAGE_SIZE: u64 = 50;
const MAX_PAGE_SIZE: u64 = 1000;
/// Most entries one step looks at; a page may come out short, or empty, with a token.
pub(crate) const MAX_SCANNED: usize = 5000;

/// How many items a page has that was asked for with this `pageSize`.
pub(crate) fn page_size(asked: Option<u64>) -> usize {
    asked.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE) as usize
}

pub(crate) fn invalid_page_token() -> Rejection {
    let detail = "pageToken: must be the nextPageToken of an earlier response";
    Rejection { problem: Problem::new(Code::InvalidArgument, detail), depends_on: Revision::default() }
}

impl Page {
    pub(crate) fn size(&self) -> usize {
        page_size(self.size)
    }
}

/// The place of the first name with a prefix, behind the last one seen.
pub(crate) fn start_bound<'a>(prefix: &'a str, after: Option<&'a str>) -> Bound<&'a str> {
    match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    }
}

/// What the caller may be shown of the names from a place on. What lies between its ranges is not walked through: a step
/// looks at one hidden name per range at most. `names` gives what there is in a range, in order.
pub(crate) fn visible_names<'a, N: Borrow<str> + 'a, I: Iterator<Item = &'a N>>(
    visible: &NameSet,
    from: Bound<&str>,
    names: impl Fn(NameRange<'_>) -> I,
) -> impl Iterator<Item = &'a N> {
    let jump = move |from: Bound<&str>| visible.seek(from).map(|from| names((from, Bound::Unbounded)));
    let mut range = jump(from);
    std::iter::from_fn(move || {
        loop {
            let next = range.as_mut()?.next()?;
            if visible.covers(next.borrow()) {
                return Some(next);
            }
            range = jump(Bound::Included(next.borrow()));
        }
    })
}

/// A page, and what the caller may be shown if that is not all it asked for.
pub(crate) fn list_page<T>(items: Vec<T>, token: Option<String>, visible: Option<Vec<String>>) -> List<T> {
    let mut list = List::new(items, token);
    list.visible = visible;
    list
}
