//! Pagination, and the notes below a listing.

use ratified_runtime::{
    ApiError,
    protocol::{Escaped, List},
};

use crate::failure::Failure;

/// Most items that the coordinator puts on a page.
const MAX_PAGE: u32 = 1000;

/// Gathers pages until there are so many items, or no more.
pub(crate) async fn gather<T>(
    limit: u32,
    page: impl AsyncFn(u32, Option<String>) -> Result<List<T>, ApiError>,
) -> Result<List<T>, Failure> {
    let limit = limit.max(1);
    let mut all = page(limit.min(MAX_PAGE), None).await?;
    loop {
        let room = limit.saturating_sub(u32::try_from(all.items.len()).unwrap_or(u32::MAX));
        let Some(token) = all.next_page_token.take_if(|_| room > 0) else { return Ok(all) };
        let next = page(room.min(MAX_PAGE), Some(token)).await?;
        all.items.extend(next.items);
        all.next_page_token = next.next_page_token;
    }
}

/// What stands below a table that is not all there is.
pub(crate) fn more<T>(list: &List<T>) -> String {
    let more = if list.next_page_token.is_some() { "more rows available; raise --limit\n" } else { "" };
    format!("{more}{}", hidden(list.visible.as_deref()))
}

/// What is said when the coordinator may have hidden something from this caller.
pub(crate) fn hidden(visible: Option<&[String]>) -> String {
    visible.map_or_else(String::new, |names| {
        format!("rows may be hidden: this credential can read only {}\n", Escaped(&names.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_is_cut_to_the_rights_of_its_caller_says_so() {
        let mut list = List::new(vec![1], Some("x".to_owned()));
        assert_eq!(more(&list), "more rows available; raise --limit\n");
        (list.next_page_token, list.visible) = (None, Some(vec!["orders.*".to_owned(), "x\u{1b}".to_owned()]));
        assert_eq!(more(&list), "rows may be hidden: this credential can read only orders.*, x\\u{1b}\n");
    }

    async fn numbers(limit: u32) -> (Vec<u32>, Option<String>) {
        let of_five = async |size: u32, token: Option<String>| {
            let from = token.map_or(0, |token| token.parse().unwrap());
            let to = (from + size.min(2)).min(5);
            Ok(List::new((from..to).collect(), (to < 5).then(|| to.to_string())))
        };
        let all = gather(limit, of_five).await.unwrap();
        (all.items, all.next_page_token)
    }

    #[tokio::test]
    async fn pages_are_gathered_to_the_limit_and_no_further() {
        assert_eq!(numbers(3).await, (vec![0, 1, 2], Some("3".to_owned())));
        assert_eq!(numbers(5).await, (vec![0, 1, 2, 3, 4], None));
        assert_eq!(numbers(100).await, (vec![0, 1, 2, 3, 4], None));
    }
}
