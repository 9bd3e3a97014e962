//! Shared by the commands that list items: fetching pages up to `--limit`, and the notes below an incomplete table.

use ratified_protocol::{Escaped, List};
use ratified_runtime::ApiError;

use crate::{failure::Failure, text::Table};

/// The largest page that the coordinator returns.
const MAX_PAGE_SIZE: u32 = 1000;

/// Fetches pages until there are `limit` items or the listing ends. A limit of 0 counts as 1.
///
/// `fetch_page` takes a page size and a page token, which is `None` for the first page. The result keeps the last
/// page's `next_page_token`, so the caller can see whether more items exist.
pub(crate) async fn fetch_pages<T>(
    limit: u32,
    fetch_page: impl AsyncFn(u32, Option<String>) -> Result<List<T>, ApiError>,
) -> Result<List<T>, Failure> {
    let limit = limit.max(1);
    let mut list = fetch_page(limit.min(MAX_PAGE_SIZE), None).await?;
    loop {
        let fetched = u32::try_from(list.items.len()).unwrap_or(u32::MAX);
        let remaining = limit.saturating_sub(fetched);
        if remaining == 0 {
            return Ok(list);
        }
        let Some(token) = list.next_page_token.take() else { return Ok(list) };
        let page = fetch_page(remaining.min(MAX_PAGE_SIZE), Some(token)).await?;
        list.items.extend(page.items);
        list.next_page_token = page.next_page_token;
    }
}

/// Formats the items as a table, or returns the line `if_empty`, and adds the footer.
pub(crate) fn format_list<T>(list: &List<T>, if_empty: &str, table: fn(&[T]) -> Table) -> String {
    let body = if list.items.is_empty() { format!("{if_empty}\n") } else { table(&list.items).to_string() };
    body + &footer(list)
}

/// Returns the lines below a table that `--limit` or missing permissions may have cut short. Otherwise it is empty.
pub(crate) fn footer<T>(list: &List<T>) -> String {
    let limit_note = if list.next_page_token.is_some() { "more rows available; raise --limit\n" } else { "" };
    format!("{limit_note}{}", hidden_rows_note(list.visible.as_deref()))
}

/// Returns a line that warns of rows which the credential may not read, or an empty string.
///
/// `readable_patterns` is a response's `visible` field: the name patterns that the credential may read, or `None` if
/// permissions hid nothing.
pub(crate) fn hidden_rows_note(readable_patterns: Option<&[String]>) -> String {
    let Some(patterns) = readable_patterns else { return String::new() };
    format!("rows may be hidden: this credential can read only {}\n", Escaped(&patterns.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn footer_reports_rows_cut_by_the_limit_or_by_permissions() {
        // A next page token, here `x`, means that `--limit` cut the list short.
        let mut list = List::new(vec![1], Some("x".to_owned()));
        assert_eq!(footer(&list), "more rows available; raise --limit\n");
        // The list is complete, but the credential may read only some names. The ESC in a pattern must be escaped.
        list.next_page_token = None;
        list.visible = Some(vec!["orders.*".to_owned(), "x\u{1b}".to_owned()]);
        assert_eq!(footer(&list), "rows may be hidden: this credential can read only orders.*, x\\u{1b}\n");
    }

    /// Fetches from a listing of 0..5 with at most two items a page. A page token is the next number, as text. Returns
    /// the items and the next page token.
    async fn fetch_numbers(limit: u32) -> (Vec<u32>, Option<String>) {
        let fetch_page = async |size: u32, token: Option<String>| {
            let start = token.map_or(0, |token| token.parse().unwrap());
            let end = (start + size.min(2)).min(5);
            let next_page_token = (end < 5).then(|| end.to_string());
            Ok(List::new((start..end).collect(), next_page_token))
        };
        let list = fetch_pages(limit, fetch_page).await.unwrap();
        (list.items, list.next_page_token)
    }

    #[tokio::test]
    async fn fetching_stops_at_the_limit_or_at_the_last_page() {
        assert_eq!(fetch_numbers(3).await, (vec![0, 1, 2], Some("3".to_owned())));
        assert_eq!(fetch_numbers(5).await, (vec![0, 1, 2, 3, 4], None));
        assert_eq!(fetch_numbers(100).await, (vec![0, 1, 2, 3, 4], None));
    }
}
