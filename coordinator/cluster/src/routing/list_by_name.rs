//! Merges one page from each partition into one page of a list that is sorted by name.
//!
//! This covers the lists of clients, participants and transactions. Their page token is a position in the sort order,
//! so the same token works for every partition.
//!
//! A *client* is a named writer of transactions, like a `transactional.id` in Kafka. A *participant* is a system that
//! applies the outcomes of transactions.

use std::{fmt, str::FromStr};

use ratified_protocol::{
    ClientItem, ClientName, IdError, List, MAX_RESPONSE_PAYLOAD_BYTES, ParticipantItem, Txn, TxnId,
};
use thiserror::Error;

const DEFAULT_PAGE_SIZE: u64 = 50;
const MAX_PAGE_SIZE: u64 = 1000;

/// Returns the page size to use: the requested size within its limits, or the default if none was requested.
pub fn page_size(requested: Option<u64>) -> usize {
    usize::try_from(requested.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE)).unwrap_or(1)
}

/// The sort key of a list item. A page token is such a position, and the next page starts after it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListPosition {
    /// The name of a client or participant.
    name: String,
    /// The transaction id in a list of transactions, and `None` in other lists.
    txn: Option<TxnId>,
}

/// The `pageToken` parameter is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("pageToken: must be the nextPageToken of an earlier response")]
pub struct PageTokenError;

/// An item of a list that spans partitions and is sorted by name.
pub trait Listed {
    /// Returns the item's position in the list.
    fn mark(&self) -> ListPosition;

    /// Merges in another partition's item for the same position. Most items exist in only one partition, so the default
    /// does nothing.
    fn join(&mut self, _other: &Self) {}

    /// Drops the item's payload if it exceeds `remaining_bytes`, and otherwise subtracts its size from that budget.
    fn fit(&mut self, _remaining_bytes: &mut usize) {}
}

impl Listed for ClientItem {
    fn mark(&self) -> ListPosition {
        ListPosition { name: self.client_name.to_string(), txn: None }
    }
}

/// A participant can have transactions in every partition, so its items are merged.
impl Listed for ParticipantItem {
    fn mark(&self) -> ListPosition {
        ListPosition { name: self.name.to_string(), txn: None }
    }

    fn join(&mut self, other: &Self) {
        self.retired |= other.retired;
        self.reason = self.reason.take().or_else(|| other.reason.clone());
        self.transactions += other.transactions;
        self.pending_acks += other.pending_acks;
        self.oldest_pending_ms = self.oldest_pending_ms.max(other.oldest_pending_ms);
        // This is the time since the last poll, so the minimum is the most recent. A `None` is ignored.
        self.last_poll_ms = self.last_poll_ms.into_iter().chain(other.last_poll_ms).min();
    }
}

impl Listed for Txn {
    fn mark(&self) -> ListPosition {
        ListPosition { name: self.client_name.to_string(), txn: Some(self.txn_id) }
    }

    fn fit(&mut self, remaining_bytes: &mut usize) {
        let Some(payload) = &self.payload else { return };
        if let Some(rest) = remaining_bytes.checked_sub(payload.len()) {
            *remaining_bytes = rest;
        } else {
            self.payload = None;
            self.payload_omitted = true;
        }
    }
}

impl fmt::Display for ListPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.txn {
            Some(txn) => write!(f, "{},{txn}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

impl FromStr for ListPosition {
    type Err = PageTokenError;
    fn from_str(token: &str) -> Result<Self, PageTokenError> {
        let (name, txn) = match token.split_once(',') {
            Some((name, txn)) => (name, Some(txn.parse().map_err(|_| PageTokenError)?)),
            None => (token, None),
        };
        // Participant names have the same syntax as client names, so this validates both.
        let name: ClientName = name.parse().map_err(|_: IdError| PageTokenError)?;
        Ok(Self { name: name.into(), txn })
    }
}

/// Merges one page from each partition into a page of at most `size` items. Every partition must have received the same
/// page size and page token.
///
/// A partition has scanned only as far as the token that it returned. Items after the smallest such token are left for
/// the next page. For example, one partition stops at `c`, and another returns `e`. The first may still have `d`, which
/// a next page that started after `e` would skip.
///
/// # Errors
/// A partition returned a malformed token.
pub fn merge_by_name<T: Listed>(pages: Vec<List<T>>, size: usize) -> Result<List<T>, PageTokenError> {
    let tokens = pages.iter().filter_map(|page| page.next_page_token.as_deref());
    let page_ends = tokens.map(str::parse::<ListPosition>).collect::<Result<Vec<_>, _>>()?;
    // `None` if every partition has reached the end of its list.
    let scanned_up_to = page_ends.into_iter().min();
    // `visible` warns that permissions may have hidden items, and lists the name patterns that the caller may read.
    let visible = pages.iter().find_map(|page| page.visible.clone());

    let mut items: Vec<_> = pages
        .into_iter()
        .flat_map(|page| page.items)
        .map(|item| (item.mark(), item))
        .filter(|(position, _)| scanned_up_to.as_ref().is_none_or(|end| position <= end))
        .collect();
    items.sort_by(|(left, _), (right, _)| left.cmp(right));
    // A participant appears once for each partition that knows it. Merge those items into the first (`join`).
    items.dedup_by(|(position, item), (kept_position, kept_item)| {
        let is_duplicate = position == kept_position;
        if is_duplicate {
            kept_item.join(item);
        }
        is_duplicate
    });

    // If the items overflow the page, the next page starts after the last one that fits.
    let mut resume_after = scanned_up_to;
    if items.len() > size {
        items.truncate(size);
        if let Some((position, _)) = items.last() {
            resume_after = Some(position.clone());
        }
    }

    let mut items: Vec<T> = items.into_iter().map(|(_, item)| item).collect();
    let mut remaining_bytes = MAX_RESPONSE_PAYLOAD_BYTES;
    for item in &mut items {
        item.fit(&mut remaining_bytes);
    }
    let mut page = List::new(items, resume_after.map(|position| position.to_string()));
    page.visible = visible;
    Ok(page)
}

#[cfg(test)]
mod tests {
    use ratified_protocol::{Epoch, Payload, TxnState};

    use super::*;

    fn client(name: &str) -> ClientItem {
        ClientItem::new(name.parse().unwrap(), Epoch::FIRST)
    }

    /// Returns one partition's page, with these clients and this next page token.
    fn page(names: &[&str], token: Option<&str>) -> List<ClientItem> {
        List::new(names.iter().map(|name| client(name)).collect(), token.map(str::to_owned))
    }

    /// Returns the client names and the next page token of the merged page.
    fn merged(pages: Vec<List<ClientItem>>, size: usize) -> (Vec<String>, Option<String>) {
        let list = merge_by_name(pages, size).unwrap();
        (list.items.iter().map(|item| item.client_name.to_string()).collect(), list.next_page_token)
    }

    fn expected(names: &[&str], token: Option<&str>) -> (Vec<String>, Option<String>) {
        (names.iter().map(|name| (*name).to_owned()).collect(), token.map(str::to_owned))
    }

    #[test]
    fn items_after_the_smallest_token_are_left_for_the_next_page() {
        // The first partition has scanned only up to "d", so "e" must wait for the next page.
        let pages = vec![page(&["a", "c"], Some("d")), page(&["b", "e"], None)];
        assert_eq!(merged(pages, 50), expected(&["a", "b", "c"], Some("d")));
        // The first partition scanned up to "b" without finding a match. "b.1" sorts after that, so the page is empty.
        assert_eq!(merged(vec![page(&[], Some("b")), page(&["b.1"], None)], 50), expected(&[], Some("b")));
        // No partition has more items, so there is no next token.
        assert_eq!(merged(vec![page(&["b"], None), page(&["a"], None)], 50), expected(&["a", "b"], None));
        assert_eq!(merged(vec![], 50), expected(&[], None));
    }

    #[test]
    fn full_page_resumes_after_its_last_item() {
        let pages = || vec![page(&["a", "c"], Some("c")), page(&["b", "d"], Some("x"))];
        // Both partitions have scanned up to "c", so "a", "b" and "c" can be returned. If the page holds only two of
        // them, the next page starts after "b".
        assert_eq!(merged(pages(), 2), expected(&["a", "b"], Some("b")));
        assert_eq!(merged(pages(), 3), expected(&["a", "b", "c"], Some("c")));
        // The page size defaults to 50, and is clamped to between 1 and 1000.
        assert_eq!([None, Some(0), Some(7), Some(9999)].map(page_size), [50, 1, 7, 1000]);
        // This token has a comma, but lacks the transaction id that must follow it.
        let malformed = List::<ClientItem>::new(Vec::new(), Some("a,".to_owned()));
        assert_eq!(merge_by_name(vec![malformed], 1), Err(PageTokenError));
    }

    #[test]
    fn merged_page_reports_the_permission_filter_of_any_partition() {
        // One of the two pages warns that the caller may only read names that match `a*`. The merged page must carry
        // that warning too.
        let mut filtered = page(&["a"], None);
        filtered.visible = Some(vec!["a*".to_owned()]);
        let merged = merge_by_name(vec![page(&["b"], None), filtered], 50).unwrap();
        assert_eq!(merged.visible, Some(vec!["a*".to_owned()]));
    }

    #[test]
    fn participant_in_several_partitions_is_merged_into_one_item() {
        let item = |name: &str, pending_acks, oldest_pending_ms, last_poll_ms| {
            let mut item = ParticipantItem::new(name.parse().unwrap());
            item.transactions = pending_acks + 1;
            item.pending_acks = pending_acks;
            item.oldest_pending_ms = oldest_pending_ms;
            item.last_poll_ms = last_poll_ms;
            item
        };
        // Participant `a` is in all three partitions. The first has scanned only up to `b`, so `c` is left for the next
        // page.
        let pages = vec![
            List::new(vec![item("a", 2, Some(30), None), item("b", 1, None, Some(7))], Some("b".to_owned())),
            List::new(vec![item("a", 3, Some(40), Some(5)), item("c", 1, None, None)], None),
            List::new(vec![item("a", 0, None, Some(9))], None),
        ];
        let list = merge_by_name(pages, 50).unwrap();
        // For `a`, the pending acknowledgements add up (2 + 3 + 0), the oldest is 40 ms old, and the latest poll was 5
        // ms ago. The transactions add up too (3 + 4 + 1).
        let mut combined = item("a", 5, Some(40), Some(5));
        combined.transactions = 8;
        assert_eq!(
            (list.items, list.next_page_token),
            (vec![combined, item("b", 1, None, Some(7))], Some("b".to_owned()))
        );
    }

    #[test]
    fn transactions_sort_by_client_and_id_and_share_the_payload_budget() {
        let id = |n: u8| format!("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e{n:02x}");
        let txn = |name: &str, n: u8| {
            let mut txn = Txn::new(name.parse().unwrap(), id(n).parse().unwrap(), TxnState::Prepared);
            txn.payload = Some(Payload::new(vec![0; MAX_RESPONSE_PAYLOAD_BYTES / 2]));
            txn
        };
        // Each payload takes half of the budget. The first partition has scanned up to transaction 3 of client `a`.
        let pages = vec![
            List::new(vec![txn("a", 2), txn("a", 3)], Some(format!("a,{}", id(3)))),
            List::new(vec![txn("a-b", 1)], None),
            List::new(vec![txn("a", 1)], None),
        ];
        let list = merge_by_name(pages, 50).unwrap();
        let items: Vec<_> = list.items.iter().map(|txn| (txn.mark().to_string(), txn.payload_omitted)).collect();
        // Two payloads use up the budget, so the third is omitted. `a-b` sorts after the token, so it is left for the
        // next page.
        let expected = [(1, false), (2, false), (3, true)].map(|(n, omitted)| (format!("a,{}", id(n)), omitted));
        assert_eq!(items, expected);
        assert_eq!(list.next_page_token, Some(format!("a,{}", id(3))));
    }
}
