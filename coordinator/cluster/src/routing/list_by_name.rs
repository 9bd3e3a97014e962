//! One page of a listing out of those of all partitions.

use std::{fmt, str::FromStr};

use ratified_protocol::{
    ClientItem, ClientName, IdError, List, MAX_RESPONSE_PAYLOAD_BYTES, ParticipantItem, Txn, TxnId,
};
use thiserror::Error;

const DEFAULT_PAGE_SIZE: u64 = 50;
const MAX_PAGE_SIZE: u64 = 1000;

/// How many items a page has, given what was asked for.
pub fn page_size(asked: Option<u64>) -> usize {
    usize::try_from(asked.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE)).unwrap_or(1)
}

/// A place in a listing: listings are in this order, and a page token is the place that the next page goes on behind.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListPosition {
    /// Of a client, or of a participant.
    name: String,
    /// Of listings of transactions.
    txn: Option<TxnId>,
}

/// Not a page token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("pageToken: must be the nextPageToken of an earlier response")]
pub struct PageTokenError;

/// An item of a listing over partitions.
pub trait Listed {
    /// Its place.
    fn mark(&self) -> ListPosition;

    /// Adds what another partition knows of the same; most things are in one partition alone.
    fn join(&mut self, _other: &Self) {}

    /// Leaves out what there is no room for; `room` is in bytes, and what stays is taken from it.
    fn fit(&mut self, _room: &mut usize) {}
}

impl Listed for ClientItem {
    fn mark(&self) -> ListPosition {
        ListPosition { name: self.client_name.to_string(), txn: None }
    }
}

/// A participant may take part in transactions of every partition.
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
        self.last_poll_ms = self.last_poll_ms.into_iter().chain(other.last_poll_ms).min();
    }
}

impl Listed for Txn {
    fn mark(&self) -> ListPosition {
        ListPosition { name: self.client_name.to_string(), txn: Some(self.txn_id) }
    }

    fn fit(&mut self, room: &mut usize) {
        let Some(payload) = &self.payload else { return };
        if let Some(left) = room.checked_sub(payload.len()) {
            *room = left;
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
        let (name, txn) = token.split_once(',').map_or((token, None), |(name, txn)| (name, Some(txn)));
        let txn = txn.map(str::parse).transpose().map_err(|_| PageTokenError)?;
        // All names have the same form.
        let name = name.parse().map_err(|_: IdError| PageTokenError).map(|name: ClientName| name.into())?;
        Ok(Self { name, txn })
    }
}

/// One page of at most `size` items out of the page of each partition; every partition must have been asked with the same
/// size and the same token.
///
/// A partition has looked no further than its token: behind the least of them something may be missing, and so it is cut.
///
/// # Errors
/// A partition has answered with what is no token.
pub fn merge_by_name<T: Listed>(pages: Vec<List<T>>, size: usize) -> Result<List<T>, PageTokenError> {
    let tokens = pages.iter().filter_map(|page| page.next_page_token.as_deref());
    let seen = tokens.map(str::parse::<ListPosition>).collect::<Result<Vec<_>, _>>()?.into_iter().min();
    let visible = pages.iter().find_map(|page| page.visible.clone());
    let items = pages.into_iter().flat_map(|page| page.items).map(|item| (item.mark(), item));
    let mut items: Vec<_> = items.filter(|(mark, _)| seen.as_ref().is_none_or(|seen| mark <= seen)).collect();
    items.sort_by(|(one, _), (other, _)| one.cmp(other));
    items.dedup_by(|(mark, other), (kept, item)| {
        let is_same = mark == kept;
        if is_same {
            item.join(other);
        }
        is_same
    });
    let is_full = items.len() > size;
    items.truncate(size);
    let last = items.last().map(|(mark, _)| mark.clone()).filter(|_| is_full);
    let mut room = MAX_RESPONSE_PAYLOAD_BYTES;
    let fit = |(_, mut item): (ListPosition, T)| {
        item.fit(&mut room);
        item
    };
    let mut page = List::new(items.into_iter().map(fit).collect(), last.or(seen).map(|mark| mark.to_string()));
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

    fn page(names: &[&str], token: Option<&str>) -> List<ClientItem> {
        List::new(names.iter().map(|name| client(name)).collect(), token.map(str::to_owned))
    }

    fn merged(pages: Vec<List<ClientItem>>, size: usize) -> (Vec<String>, Option<String>) {
        let list = merge_by_name(pages, size).unwrap();
        (list.items.iter().map(|item| item.client_name.to_string()).collect(), list.next_page_token)
    }

    fn told(names: &[&str], token: Option<&str>) -> (Vec<String>, Option<String>) {
        (names.iter().map(|name| (*name).to_owned()).collect(), token.map(str::to_owned))
    }

    #[test]
    fn what_lies_behind_the_least_token_is_cut_and_asked_for_again() {
        let pages = vec![page(&["a", "c"], Some("d")), page(&["b", "e"], None)];
        assert_eq!(merged(pages, 50), told(&["a", "b", "c"], Some("d")));
        // A partition that has looked at much and found nothing.
        assert_eq!(merged(vec![page(&[], Some("b")), page(&["b.1"], None)], 50), told(&[], Some("b")));
        assert_eq!(merged(vec![page(&["b"], None), page(&["a"], None)], 50), told(&["a", "b"], None));
        assert_eq!(merged(vec![], 50), told(&[], None));
    }

    #[test]
    fn a_full_page_leads_on_from_its_last_item() {
        let pages = || vec![page(&["a", "c"], Some("c")), page(&["b", "d"], Some("x"))];
        assert_eq!(merged(pages(), 2), told(&["a", "b"], Some("b")));
        assert_eq!(merged(pages(), 3), told(&["a", "b", "c"], Some("c")));
        assert_eq!([None, Some(0), Some(7), Some(9999)].map(page_size), [50, 1, 7, 1000]);
        let wrong = List::<ClientItem>::new(Vec::new(), Some("a,".to_owned()));
        assert_eq!(merge_by_name(vec![wrong], 1), Err(PageTokenError));
    }

    #[test]
    fn what_is_hidden_from_the_caller_in_one_partition_is_said_of_the_whole() {
        let mut cut = page(&["a"], None);
        cut.visible = Some(vec!["a*".to_owned()]);
        let merged = merge_by_name(vec![page(&["b"], None), cut], 50).unwrap();
        assert_eq!(merged.visible, Some(vec!["a*".to_owned()]));
    }

    #[test]
    fn a_participant_of_several_partitions_is_one() {
        let item = |name: &str, pending_acks, oldest_pending_ms, last_poll_ms| {
            let mut item = ParticipantItem::new(name.parse().unwrap());
            (item.transactions, item.pending_acks) = (pending_acks + 1, pending_acks);
            (item.oldest_pending_ms, item.last_poll_ms) = (oldest_pending_ms, last_poll_ms);
            item
        };
        let pages = vec![
            List::new(vec![item("a", 2, Some(30), None), item("b", 1, None, Some(7))], Some("b".to_owned())),
            List::new(vec![item("a", 3, Some(40), Some(5)), item("c", 1, None, None)], None),
            List::new(vec![item("a", 0, None, Some(9))], None),
        ];
        let list = merge_by_name(pages, 50).unwrap();
        let mut all = item("a", 5, Some(40), Some(5));
        all.transactions = 8;
        assert_eq!((list.items, list.next_page_token), (vec![all, item("b", 1, None, Some(7))], Some("b".to_owned())));
    }

    #[test]
    fn transactions_are_in_order_of_client_and_id_and_share_the_room_for_payloads() {
        let id = |n: u8| format!("0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e{n:02x}");
        let txn = |name: &str, n: u8| {
            let mut txn = Txn::new(name.parse().unwrap(), id(n).parse().unwrap(), TxnState::Prepared);
            txn.payload = Some(Payload::new(vec![0; MAX_RESPONSE_PAYLOAD_BYTES / 2]));
            txn
        };
        let pages = vec![
            List::new(vec![txn("a", 2), txn("a", 3)], Some(format!("a,{}", id(3)))),
            List::new(vec![txn("a-b", 1)], None),
            List::new(vec![txn("a", 1)], None),
        ];
        let list = merge_by_name(pages, 50).unwrap();
        let items: Vec<_> = list.items.iter().map(|txn| (txn.mark().to_string(), txn.payload_omitted)).collect();
        let expected = [(1, false), (2, false), (3, true)].map(|(n, omitted)| (format!("a,{}", id(n)), omitted));
        assert_eq!(items, expected);
        assert_eq!(list.next_page_token, Some(format!("a,{}", id(3))));
    }
}
