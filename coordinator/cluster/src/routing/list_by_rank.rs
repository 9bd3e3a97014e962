//! Lists that are in another order than that of names: what is stuck, the longest first; what has happened, by its time.
//!
//! Where such a list goes on is said by each partition in words of its own, and for the end of its page only. So a partition of
//! whose page not all finds room is asked once more, for as many items as there is room for.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BinaryHeap},
    fmt,
};

use ratified_protocol::{AuditItem, EventItem, Feed, List, StuckItem, WallTime};

use super::PageTokenError;
use crate::partition::{Partition, Partitions};

/// An item that has a rank among those of other partitions; within its partition it comes when it comes.
pub trait Ranked {
    /// What is compared; the least comes first.
    type Rank: Ord + Copy;

    /// Its rank.
    fn rank(&self) -> Self::Rank;
}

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

/// A page that tells where it ends, and nothing of the places of its items.
pub trait Paged {
    /// What it lists.
    type Item: Ranked;

    /// Its items.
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

/// What one page has room for, of those of all partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageAllocation<P> {
    /// Pages that have room as they are.
    pub whole: BTreeMap<Partition, P>,
    /// Partitions that are to be asked once more, from the same place, for so many items. One that is in neither is told the next
    /// time.
    pub again: BTreeMap<Partition, usize>,
}

/// Leaves the first `size` items of all pages.
pub fn allocate_page<P: Paged>(mut pages: BTreeMap<Partition, P>, size: usize) -> PageAllocation<P> {
    let items = pages.iter().map(|(partition, page)| (*partition, page.items())).collect();
    let mut shares: BTreeMap<_, _> = pages.keys().map(|partition| (*partition, 0)).collect();
    for partition in order(&items).into_iter().take(size) {
        *shares.entry(partition).or_default() += 1;
    }
    pages.retain(|partition, page| shares.get(partition) == Some(&page.items().len()));
    shares.retain(|partition, share| *share > 0 && !pages.contains_key(partition));
    PageAllocation { whole: pages, again: shares }
}

/// From which partition each item comes, of all in their order.
fn order<T: Ranked>(pages: &BTreeMap<Partition, &[T]>) -> Vec<Partition> {
    let next = |partition: Partition, at: usize| {
        let item = pages.get(&partition)?.get(at)?;
        Some(Reverse((item.rank(), partition, at)))
    };
    let mut heads: BinaryHeap<_> = pages.keys().filter_map(|partition| next(*partition, 0)).collect();
    let mut order = Vec::new();
    while let Some(Reverse((_, partition, at))) = heads.pop() {
        order.push(partition);
        heads.extend(next(partition, at + 1));
    }
    order
}

/// All items in their order.
pub fn merge_by_rank<T: Ranked>(pages: BTreeMap<Partition, Vec<T>>) -> Vec<T> {
    let order = order(&pages.iter().map(|(partition, page)| (*partition, page.as_slice())).collect());
    let mut pages: BTreeMap<_, _> = pages.into_iter().map(|(partition, page)| (partition, page.into_iter())).collect();
    order.into_iter().filter_map(|partition| pages.get_mut(&partition)?.next()).collect()
}

/// Where a list goes on, in each partition that has more of it: `<partition>:<its own token>`, joined by semicolons. One
/// without a token is asked from the beginning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionPageTokens(BTreeMap<Partition, Option<String>>);

impl PartitionPageTokens {
    /// Reads the token of an earlier answer; without one the list begins, in every partition.
    ///
    /// # Errors
    /// It is none.
    pub fn parse(token: Option<&str>, partitions: Partitions) -> Result<Self, PageTokenError> {
        let Some(token) = token else { return Ok(Self(partitions.all().map(|partition| (partition, None)).collect())) };
        let mut places = BTreeMap::new();
        for piece in token.split(';') {
            let (number, place) = piece.split_once(':').ok_or(PageTokenError)?;
            let partition = number.parse().ok().and_then(|number| partitions.get(number)).ok_or(PageTokenError)?;
            let place = (!place.is_empty()).then(|| place.to_owned());
            if places.insert(partition, place).is_some() {
                return Err(PageTokenError);
            }
        }
        Ok(Self(places))
    }

    /// The partitions that are asked, and from where on.
    pub fn iter(&self) -> impl Iterator<Item = (Partition, Option<&str>)> {
        self.0.iter().map(|(partition, place)| (*partition, place.as_deref()))
    }

    /// A partition goes on there; nothing, and it has no more.
    pub fn advance(&mut self, partition: Partition, place: Option<String>) {
        match place {
            Some(place) => self.0.insert(partition, Some(place)),
            None => self.0.remove(&partition),
        };
    }

    /// The token of the next page, if there is one.
    pub fn token(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| self.to_string())
    }
}

impl fmt::Display for PartitionPageTokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (partition, place)) in self.0.iter().enumerate() {
            let semicolon = if index == 0 { "" } else { ";" };
            write!(f, "{semicolon}{partition}:{}", place.as_deref().unwrap_or_default())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A number, and whose it is.
    #[derive(Debug, Clone, Copy, PartialEq)]
    struct Item(u64, char);

    impl Ranked for Item {
        type Rank = u64;

        fn rank(&self) -> u64 {
            self.0
        }
    }

    fn pages(of: &[&[u64]]) -> BTreeMap<Partition, Vec<Item>> {
        let page = |(numbers, name): (&&[u64], char)| numbers.iter().map(|number| Item(*number, name)).collect();
        Partitions::MAX.all().zip(of.iter().zip('a'..).map(page)).collect()
    }

    fn names(items: Vec<Item>) -> String {
        items.into_iter().map(|item| item.1).collect()
    }

    #[test]
    fn the_least_comes_first_and_a_partition_keeps_its_own_order() {
        assert_eq!(names(merge_by_rank(pages(&[&[1, 4], &[2, 3], &[]]))), "abba");
        assert_eq!(names(merge_by_rank(pages(&[&[5, 1], &[2, 6]]))), "baab", "a clock was set back");
        assert_eq!(names(merge_by_rank(pages(&[&[1, 1], &[1]]))), "aab");
    }

    #[test]
    fn a_page_that_has_no_room_is_asked_for_again_as_far_as_it_has() {
        let fitted = |size| {
            let pages = pages(&[&[1, 4], &[2, 3], &[9], &[]]);
            let fitted = allocate_page(
                pages.into_iter().map(|(partition, page)| (partition, List::new(page, None))).collect(),
                size,
            );
            let whole: Vec<_> = fitted.whole.into_keys().map(Partition::number).collect();
            let again: Vec<_> =
                fitted.again.into_iter().map(|(partition, share)| (partition.number(), share)).collect();
            (whole, again)
        };
        assert_eq!(fitted(9), (vec![0, 1, 2, 3], vec![]));
        assert_eq!(fitted(4), (vec![0, 1, 3], vec![]), "the last one is told the next time");
        assert_eq!(fitted(3), (vec![1, 3], vec![(0, 1)]));
        assert_eq!(fitted(1), (vec![3], vec![(0, 1)]));
    }

    #[test]
    fn a_token_names_the_partitions_that_have_more() {
        let four = Partitions::new(4).unwrap();
        let mut places = PartitionPageTokens::parse(None, four).unwrap();
        assert_eq!(places.iter().count(), 4);
        places.advance(four.get(0).unwrap(), Some("17,a.0,x".to_owned()));
        places.advance(four.get(2).unwrap(), None);
        let token = places.token().unwrap();
        assert_eq!(token, "0:17,a.0,x;1:;3:");
        assert_eq!(PartitionPageTokens::parse(Some(&token), four), Ok(places.clone()));
        four.all().for_each(|partition| places.advance(partition, None));
        assert_eq!(places.token(), None);
        for wrong in ["", "0", "17,a.0,x", "4:", "0:;0:", "x:", "0:;"] {
            assert_eq!(PartitionPageTokens::parse(Some(wrong), four), Err(PageTokenError), "{wrong}");
        }
    }
}
