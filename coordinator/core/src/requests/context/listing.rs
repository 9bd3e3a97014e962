//! Helpers for listings: page sizes, page tokens, and skipping the names that the caller has no permission to see.
//!
//! The coordinator passes each listing a [`NameSet`] called `visible`: the names and prefixes that the caller may read.

use std::{borrow::Borrow, ops::Bound};

use ratified_protocol::{Code, List, NameSet, Problem};

use super::response::Rejection;
use crate::{
    state::NameRange,
    types::{Page, Revision},
};

const DEFAULT_PAGE_SIZE: u64 = 50;
const MAX_PAGE_SIZE: u64 = 1000;
/// The maximum number of entries that one request scans. A page may therefore be short or empty and still have a token.
pub(crate) const MAX_SCANNED: usize = 5000;

pub(crate) fn page_size(requested: Option<u64>) -> usize {
    requested.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE) as usize
}

pub(crate) fn invalid_page_token() -> Rejection {
    let detail = "pageToken: must be the nextPageToken of an earlier response";
    Rejection { problem: Problem::new(Code::InvalidArgument, detail), depends_on: Revision::default() }
}

impl Page {
    pub(crate) fn size(&self) -> usize {
        page_size(self.size)
    }

    /// Decodes the page token with `parse`. Returns `Ok(None)` for the first page, which has no token.
    pub(crate) fn parse_token<T>(&self, parse: impl FnOnce(&str) -> Option<T>) -> Result<Option<T>, Rejection> {
        let Some(token) = &self.token else { return Ok(None) };
        parse(token).map(Some).ok_or_else(invalid_page_token)
    }
}

/// Returns where a scan of the names with `prefix` starts. `after` is the last name of the previous page, if any.
pub(crate) fn start_bound<'a>(prefix: &'a str, after: Option<&'a str>) -> Bound<&'a str> {
    match after {
        Some(after) if after >= prefix => Bound::Excluded(after),
        _ => Bound::Included(prefix),
    }
}

/// Iterates over the visible names, starting at `from`. `names_in` must return the existing names in a range, in order.
///
/// On reaching a hidden name, the scan seeks to the next visible range. It therefore reads at most one hidden name per
/// range, however many there are.
pub(crate) fn visible_names<'a, N: Borrow<str> + 'a, I: Iterator<Item = &'a N>>(
    visible: &NameSet,
    from: Bound<&str>,
    names_in: impl Fn(NameRange<'_>) -> I,
) -> impl Iterator<Item = &'a N> {
    let seek = move |from: Bound<&str>| visible.seek(from).map(|from| names_in((from, Bound::Unbounded)));
    let mut names = seek(from);
    std::iter::from_fn(move || {
        loop {
            let name = names.as_mut()?.next()?;
            if visible.covers(name.borrow()) {
                return Some(name);
            }
            names = seek(Bound::Included(name.borrow()));
        }
    })
}

/// Builds one page of a listing. `visible_patterns` is set if the caller's permissions may have hidden some items.
pub(crate) fn list_page<T>(
    items: Vec<T>,
    next_page_token: Option<String>,
    visible_patterns: Option<Vec<String>>,
) -> List<T> {
    let mut list = List::new(items, next_page_token);
    list.visible = visible_patterns;
    list
}
