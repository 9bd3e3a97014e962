//! Merges the partitions' pages of a list that is sorted by a key other than the name, called the *rank*. Stuck
//! transactions are ranked by how long they have been stuck, and events and audit items by their time.
//!
//! Each partition has its own opaque page token, which marks only the end of a page that it returned. A page therefore
//! cannot be used in part, and a merge takes these steps:
//!
//! 1. The coordinator that received the request fetches a full page from each partition.
//! 2. [`allocate_page`] computes how many items each partition contributes.
//! 3. If only part of a partition's page fits, the coordinator repeats its request with that smaller size.
//! 4. [`merge_by_rank`] interleaves the pages, and [`PartitionPageTokens`] combines their tokens.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    fmt,
};

use ratified_protocol::{AuditItem, EventItem, Feed, List, StuckItem, WallTime};

use super::PageTokenError;
use crate::partition::{Partition, Partitions};

/// A list item with a rank, which orders it among the items of other partitions. The items of one partition keep the
/// order in which it returned them.
pub trait Ranked {
    /// The sort key. The smallest comes first.
    type Rank: Ord + Copy;

    /// Returns the item's rank.
    fn rank(&self) -> Self::Rank;
}

/// The transaction that has been stuck the longest comes first.
impl Ranked for StuckItem {
    type Rank = Reverse<u64>;

    fn rank(&self) -> Reverse<u64> {
        Reverse(self.since_ms)
    }
}

impl Ranked for EventItem {
    type Rank = WallTime;

    fn rank(&self) -> WallTime {
        self.time
    }
}

impl Ranked for AuditItem {
    type Rank = WallTime;

    fn rank(&self) -> WallTime {
        self.time
    }
}

/// A page that has a token for its end, but none for its individual items.
pub trait Paged {
    /// The type of the items.
    type Item: Ranked;

    /// Returns the page's items.
    fn items(&self) -> &[Self::Item];
}

impl<T: Ranked> Paged for List<T> {
    type Item = T;

    fn items(&self) -> &[T] {
        &self.items
    }
}

impl<T: Ranked> Paged for Feed<T> {
    type Item = T;

    fn items(&self) -> &[T] {
        &self.items
    }
}

/// Each partition's share of a merged page. A partition that is in neither map is left for a later page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageAllocation<P> {
    /// The pages that fit completely.
    pub complete: BTreeMap<Partition, P>,
    /// The partitions whose page fits only in part, with the number of items that fit. The caller must request that
    /// many items from each, with the same token as before.
    pub partial: BTreeMap<Partition, usize>,
}

/// Computes how many of the first `size` items, in merged order, come from each partition.
pub fn allocate_page<P: Paged>(mut pages: BTreeMap<Partition, P>, size: usize) -> PageAllocation<P> {
    let items = pages.iter().map(|(partition, page)| (*partition, page.items())).collect();
    let mut shares: BTreeMap<_, _> = pages.keys().map(|partition| (*partition, 0)).collect();
    for partition in merge_order(&items).into_iter().take(size) {
        *shares.entry(partition).or_default() += 1;
    }
    pages.retain(|partition, page| shares.get(partition) == Some(&page.items().len()));
    shares.retain(|partition, share| *share > 0 && !pages.contains_key(partition));
    PageAllocation { complete: pages, partial: shares }
}

/// Runs a k-way merge of the pages, and returns the partition of each item in merged order.
fn merge_order<T: Ranked>(pages: &BTreeMap<Partition, &[T]>) -> Vec<Partition> {
    let heap_entry = |partition: Partition, index: usize| {
        let item = pages.get(&partition)?.get(index)?;
        Some(Reverse((item.rank(), partition, index)))
    };
    // A min-heap with the next item of each partition. Of two equal ranks, the lower partition comes first.
    let mut heads: BinaryHeap<_> = pages.keys().filter_map(|partition| heap_entry(*partition, 0)).collect();
    let mut order = Vec::new();
    while let Some(Reverse((_, partition, index))) = heads.pop() {
        order.push(partition);
        if let Some(next) = heap_entry(partition, index + 1) {
            heads.push(next);
        }
    }
    order
}

/// Interleaves the partitions' items by rank, and keeps the order within each partition.
pub fn merge_by_rank<T: Ranked>(pages: BTreeMap<Partition, Vec<T>>) -> Vec<T> {
    let slices = pages.iter().map(|(partition, page)| (*partition, page.as_slice())).collect();
    let order = merge_order(&slices);
    let mut pages: BTreeMap<_, _> = pages.into_iter().map(|(partition, page)| (partition, page.into_iter())).collect();
    order.into_iter().filter_map(|partition| pages.get_mut(&partition)?.next()).collect()
}

/// The page token of a merged list. Its text form is `<partition>:<token>`, joined by semicolons.
///
/// It names only the partitions that have more items. A partition with an empty token is read from the beginning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionPageTokens(BTreeMap<Partition, Option<String>>);

impl PartitionPageTokens {
    /// Parses the token of an earlier response. With `None`, every partition starts from the beginning.
    ///
    /// # Errors
    /// The token is malformed, repeats a partition, or names one that the cluster does not have.
    pub fn parse(token: Option<&str>, partitions: Partitions) -> Result<Self, PageTokenError> {
        let Some(token) = token else { return Ok(Self(partitions.all().map(|partition| (partition, None)).collect())) };
        let mut tokens = BTreeMap::new();
        for pair in token.split(';') {
            let (number, partition_token) = pair.split_once(':').ok_or(PageTokenError)?;
            let partition = number.parse().ok().and_then(|number| partitions.get(number)).ok_or(PageTokenError)?;
            let partition_token = (!partition_token.is_empty()).then(|| partition_token.to_owned());
            if tokens.insert(partition, partition_token).is_some() {
                return Err(PageTokenError);
            }
        }
        Ok(Self(tokens))
    }

    /// Returns each partition to query with its token, or with `None` to read it from the beginning.
    pub fn iter(&self) -> impl Iterator<Item = (Partition, Option<&str>)> {
        self.0.iter().map(|(partition, token)| (*partition, token.as_deref()))
    }

    /// Stores the next page token that a partition returned. `None` means that it has no more items, and removes it.
    pub fn advance(&mut self, partition: Partition, next_token: Option<String>) {
        match next_token {
            Some(token) => self.0.insert(partition, Some(token)),
            None => self.0.remove(&partition),
        };
    }

    /// Returns the token for the next page, or `None` if no partition has more items.
    pub fn token(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| self.to_string())
    }
}

impl fmt::Display for PartitionPageTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (partition, token)) in self.0.iter().enumerate() {
            let semicolon = if index == 0 { "" } else { ";" };
            write!(f, "{semicolon}{partition}:{}", token.as_deref().unwrap_or_default())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A rank, and a letter that identifies the item's partition.
    #[derive(Debug, Clone, Copy, PartialEq)]
    struct Item(u64, char);

    impl Ranked for Item {
        type Rank = u64;

        fn rank(&self) -> u64 {
            self.0
        }
    }

    /// Builds one page for each list of ranks. The partitions are lettered from `a`.
    fn pages(ranks: &[&[u64]]) -> BTreeMap<Partition, Vec<Item>> {
        let page = |(numbers, name): (&&[u64], char)| numbers.iter().map(|number| Item(*number, name)).collect();
        Partitions::MAX.all().zip(ranks.iter().zip('a'..).map(page)).collect()
    }

    /// Returns the partition letter of each item, in order.
    fn names(items: Vec<Item>) -> String {
        items.into_iter().map(|item| item.1).collect()
    }

    #[test]
    fn smallest_rank_comes_first_and_each_partition_keeps_its_order() {
        // The ranks 1, 2, 3 and 4 come from the partitions `a`, `b`, `b` and `a`.
        assert_eq!(names(merge_by_rank(pages(&[&[1, 4], &[2, 3], &[]]))), "abba");
        assert_eq!(
            names(merge_by_rank(pages(&[&[5, 1], &[2, 6]]))),
            "baab",
            "a partition keeps its order even if its clock went backwards"
        );
        // Of equal ranks, those of the lower partition come first.
        assert_eq!(names(merge_by_rank(pages(&[&[1, 1], &[1]]))), "aab");
    }

    #[test]
    fn page_that_fits_in_part_is_requested_again_with_its_share() {
        // Returns the partitions whose pages fit completely, and the other partitions with their shares.
        let allocate = |size| {
            let pages = pages(&[&[1, 4], &[2, 3], &[9], &[]]);
            let allocation = allocate_page(
                pages.into_iter().map(|(partition, page)| (partition, List::new(page, None))).collect(),
                size,
            );
            let complete: Vec<_> = allocation.complete.into_keys().map(Partition::number).collect();
            let partial: Vec<_> =
                allocation.partial.into_iter().map(|(partition, share)| (partition.number(), share)).collect();
            (complete, partial)
        };
        // The merged order of the ranks is 1, 2, 3, 4, 9. Partition 3 has an empty page, which always fits.
        assert_eq!(allocate(9), (vec![0, 1, 2, 3], vec![]));
        assert_eq!(allocate(4), (vec![0, 1, 3], vec![]), "partition 2 is left for the next page");
        // A page of 3 or of 1 has space for only one of partition 0's two items, so that one is requested again.
        assert_eq!(allocate(3), (vec![1, 3], vec![(0, 1)]));
        assert_eq!(allocate(1), (vec![3], vec![(0, 1)]));
    }

    #[test]
    fn token_names_only_the_partitions_with_more_items() {
        let four = Partitions::new(4).unwrap();
        let mut tokens = PartitionPageTokens::parse(None, four).unwrap();
        assert_eq!(tokens.iter().count(), 4);
        // Partition 0 returns an opaque token, and partition 2 has no more items. Partitions 1 and 3 are still unread.
        tokens.advance(four.get(0).unwrap(), Some("17,a.0,x".to_owned()));
        tokens.advance(four.get(2).unwrap(), None);
        let token = tokens.token().unwrap();
        assert_eq!(token, "0:17,a.0,x;1:;3:");
        assert_eq!(PartitionPageTokens::parse(Some(&token), four), Ok(tokens.clone()));
        // Once every partition has reached its end, there is no next page.
        for partition in four.all() {
            tokens.advance(partition, None);
        }
        assert_eq!(tokens.token(), None);
        // Each lacks a `<partition>:` prefix, repeats a partition, or names one that does not exist.
        for invalid in ["", "0", "17,a.0,x", "4:", "0:;0:", "x:", "0:;"] {
            assert_eq!(PartitionPageTokens::parse(Some(invalid), four), Err(PageTokenError), "{invalid}");
        }
    }
}
