//! Property tests of routing. A cluster divides its clients among partitions, and each partition is served by one node,
//! its *owner*. A listing or a poll goes to all partitions, and their responses are merged. The merge must lose
//! nothing, however the partitions page their responses and whenever they respond.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test harness: a failure here is a failed test")]

use std::collections::{BTreeMap, BTreeSet};

use proptest::{collection::vec, prelude::*};
use ratified_cluster::{
    partition::{Partition, Partitions},
    routing::{
        Cursors, ForwardFailure, Owner, PageAllocation, PartitionLocation, PartitionPageTokens, Ranked, RequestRouter,
        RoutingStep, allocate_page, merge_by_name, merge_by_rank,
    },
};
use ratified_protocol::{ClientItem, ClientName, Decision, DecisionsResponse, Epoch, List, Outcome};

/// A list item that is sorted by its rank. The id distinguishes items of equal rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    rank: u16,
    id: usize,
}

impl Ranked for Item {
    type Rank = u16;

    fn rank(&self) -> u16 {
        self.rank
    }
}

fn client_name(number: u16) -> ClientName {
    format!("job{number:03}").parse().unwrap()
}

/// Returns one partition's page of clients. Like the coordinator, it scans at most `scan_limit` names for one page.
fn client_page(
    clients: &BTreeSet<ClientName>,
    after: Option<&str>,
    size: usize,
    scan_limit: usize,
) -> List<ClientItem> {
    let mut names = clients.iter().filter(|name| after.is_none_or(|after| name.as_str() > after)).peekable();
    let scanned: Vec<_> = names.by_ref().take(size.min(scan_limit)).cloned().collect();
    let token = scanned.last().filter(|_| names.peek().is_some()).map(ClientName::to_string);
    // Simulate a filter that rejects some names. A page can then be short or empty although more pages follow.
    let items = scanned.into_iter().filter(|name| !name.as_str().ends_with('7'));
    List::new(items.map(|name| ClientItem::new(name, Epoch::FIRST)).collect(), token)
}

proptest! {
    /// Lists clients by name. A page token is a name, so the same token is valid for every partition.
    #[test]
    fn listing_by_name_returns_each_item_once_and_in_order(
        numbers in vec(0_u16..1000, 0..80),
        partitions in 1_u16..8,
        size in 1_usize..12,
        scan_limits in vec(1_usize..12, 8),
    ) {
        let partitions = Partitions::new(partitions).unwrap();
        let clients: BTreeSet<_> = numbers.into_iter().map(client_name).collect();
        let clients_in = |partition| {
            clients.iter().filter(|name| partitions.of(name) == partition).cloned().collect::<BTreeSet<_>>()
        };
        let mut listed = Vec::new();
        let mut token: Option<String> = None;
        // Follow the page tokens to the end. The bound only stops a listing that would never end.
        for _ in 0..=clients.len() + 1 {
            let page_of = |partition: Partition| {
                let scan_limit = scan_limits[usize::from(partition.number())];
                client_page(&clients_in(partition), token.as_deref(), size, scan_limit)
            };
            // Request the page after `token` from every partition, and merge these into one page.
            let merged = merge_by_name(partitions.all().map(page_of).collect(), size).unwrap();
            prop_assert!(merged.items.len() <= size);
            listed.extend(merged.items.into_iter().map(|item| item.client_name));
            token = merged.next_page_token;
            if token.is_none() {
                break;
            }
        }
        prop_assert_eq!(token, None, "the listing must end");
        // The pages together must have every client in order, except those that `client_page` filters out.
        let expected: Vec<_> = clients.into_iter().filter(|name| !name.as_str().ends_with('7')).collect();
        prop_assert_eq!(listed, expected);
    }
}

proptest! {
    /// Lists items by *rank*, a sort key such as a time. Each partition has its own opaque page token, so the token of
    /// a merged page combines one token for each partition.
    #[test]
    fn listing_by_rank_returns_each_item_once_and_starts_with_the_lowest_rank(
        // The rank and the partition of each item.
        placements in vec((0_u16..20, 0_usize..5), 0..60),
        // The page size that the caller requests.
        size in 1_usize..12,
        // For each partition, the most items that it returns at once, even if more were requested.
        scan_limits in vec(1_usize..12, 5),
    ) {
        let partitions = Partitions::new(5).unwrap();
        let mut lists = vec![Vec::new(); 5];
        for (id, (rank, partition)) in placements.iter().enumerate() {
            lists[*partition].push(Item { rank: *rank, id });
        }
        for list in &mut lists {
            list.sort_unstable();
        }
        // A partition's page token is an index into its list.
        let page_of = |partition: Partition, token: Option<&str>, size: usize| {
            let index = usize::from(partition.number());
            let list = &lists[index];
            let start: usize = token.map_or(0, |token| token.parse().unwrap());
            let end = list.len().min(start + size.min(scan_limits[index]));
            List::new(list[start..end].to_vec(), (end < list.len()).then(|| end.to_string()))
        };
        let lowest_rank = placements.iter().map(|(rank, _)| *rank).min();
        let mut listed = Vec::new();
        let mut token: Option<String> = None;
        for page_number in 0..=placements.len() {
            // Split the merged token into one token for each partition that has more items.
            let mut tokens = PartitionPageTokens::parse(token.as_deref(), partitions).unwrap();
            let starts: BTreeMap<_, _> =
                tokens.iter().map(|(partition, token)| (partition, token.map(str::to_owned))).collect();
            let request =
                |partition: Partition, size| (partition, page_of(partition, starts[&partition].as_deref(), size));
            // Request `size` items from each partition. Together that can be more than the merged page holds, but a
            // partition's page cannot be cut short, because its token would then skip the dropped items. So
            // `allocate_page` computes each partition's share of the merged page. It keeps the pages that fit
            // completely (`complete`). The other partitions with a share (`partial`) get a second request, for just
            // that many items.
            let full_pages = starts.keys().map(|partition| request(*partition, size)).collect();
            let PageAllocation { complete: mut pages, partial: shares } = allocate_page(full_pages, size);
            pages.extend(shares.into_iter().map(|(partition, share)| request(partition, share)));
            // Advance each partition's token past the page that is used, and merge the items.
            let mut items = BTreeMap::new();
            for (partition, page) in pages {
                tokens.advance(partition, page.next_page_token);
                items.insert(partition, page.items);
            }
            let items = merge_by_rank(items);
            // Each page is sorted, and the first starts with the lowest rank. Across pages the order may differ,
            // because a partition that returned a short page can have lower ranks left.
            prop_assert!(items.len() <= size && items.is_sorted_by_key(|item| item.rank));
            prop_assert!(page_number > 0 || items.first().map(|item| item.rank) == lowest_rank);
            listed.extend(items);
            token = tokens.token();
            if token.is_none() {
                break;
            }
        }
        prop_assert_eq!(token, None, "the listing must end");
        // All pages together must have each item exactly once.
        listed.sort_unstable_by_key(|item| item.id);
        let expected: Vec<_> = placements.iter().enumerate().map(|(id, (rank, _))| Item { rank: *rank, id }).collect();
        prop_assert_eq!(listed, expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A participant (a sink that applies transactions' outcomes) polls all partitions for commit and abort decisions.
    /// A partition may not respond, may have more decisions than fit in a response, or may get a new owner. The
    /// participant can then receive a decision twice, but must miss none.
    #[test]
    fn participant_receives_every_decision_of_each_partition_in_order(
        // For each poll and partition: the number of new decisions in hundreds, and a dice roll from 0 to 9. On 0, the
        // partition gets a new owner. On 0, 1 or 2, it does not respond.
        polls in vec(vec((0_u8..4, 0_u8..10), 3), 0..6),
    ) {
        let partitions = Partitions::new(3).unwrap();
        // For each partition: its number of decisions, and its owner's epoch (`load`), which grows with each new owner.
        let mut states: BTreeMap<_, (u64, u64)> = partitions.all().map(|partition| (partition, (0, 1))).collect();
        // The highest decision number received from each partition.
        let mut received: BTreeMap<_, u64> = BTreeMap::new();
        // The participant's position in each partition's sequence of decisions.
        let mut cursors = Cursors::default();
        // Sixteen final polls without new decisions or faults (a roll of 9) let the participant catch up.
        let quiet_polls = vec![vec![(0, 9); 3]; 16];
        for (turn, poll) in polls.into_iter().chain(quiet_polls).enumerate() {
            let mut responses = BTreeMap::new();
            for (partition, (new_hundreds, roll)) in partitions.all().zip(poll) {
                let (decision_count, load) = states.get_mut(&partition).unwrap();
                *decision_count += u64::from(new_hundreds) * 100;
                if roll == 0 {
                    *load += 1;
                }
                if roll >= 3 {
                    let response = poll_partition(partition, *decision_count, *load, cursors.of(partition));
                    responses.insert(partition, response);
                }
            }
            if responses.is_empty() {
                continue;
            }
            // `turn` rotates which partition comes first in the merged response, so that none is starved.
            let merged = cursors.clone().merge_decisions(responses, turn);
            // Each decision's client name is `p<partition>.<number>`. The numbers may repeat, but must not skip.
            for decision in &merged.decisions {
                let (partition, number) = decision.client_name.as_str()[1..].split_once('.').unwrap();
                let partition: u16 = partition.parse().unwrap();
                let number: u64 = number.parse().unwrap();
                let last = received.entry(partition).or_default();
                prop_assert!(number <= *last + 1, "partition {partition} skipped from decision {last} to {number}");
                *last = (*last).max(number);
            }
            cursors = merged.cursor.parse().unwrap();
        }
        // In the end, the participant has received the last decision of every partition.
        for (partition, (decision_count, _)) in states {
            prop_assert_eq!(received.get(&partition.number()).copied().unwrap_or_default(), decision_count);
        }
    }

    /// A node forwards a request to the node that it believes to be the owner. Here every node that it reaches responds
    /// that it is not the owner. The router must give up after two such responses, whereas a failed connection does not
    /// count. A request that came from another node is never forwarded again.
    #[test]
    fn request_is_forwarded_to_at_most_two_reachable_nodes(
        // For each time that the node reads the cluster's state: where the partition is (decoded below), and whether
        // its owner is reachable.
        polls in vec((0_u8..4, any::<bool>()), 1..40),
        was_forwarded in any::<bool>(),
    ) {
        let mut router = RequestRouter::new(was_forwarded);
        // The number of forwards that reached a node.
        let mut delivered = 0;
        for (poll_count, (location, is_reachable)) in polls.into_iter().enumerate() {
            // The partition is served by another node, has no owner, is being loaded here, or is served here.
            // `load_count` is the owner's epoch.
            let location = match location {
                0 => PartitionLocation::Remote(Owner { url: String::new(), load_count: poll_count as u64 }),
                1 => PartitionLocation::Unserved,
                2 => PartitionLocation::Loading,
                _ => PartitionLocation::Local,
            };
            // `false` means that the request's deadline has not passed.
            match router.next(&location, poll_count as u64, false) {
                RoutingStep::Wait => {}
                RoutingStep::Forward(_) => {
                    // Only a request that came directly from a caller may be forwarded.
                    prop_assert!(!was_forwarded);
                    let failure = if is_reachable {
                        delivered += 1;
                        ForwardFailure::NotOwner
                    } else {
                        ForwardFailure::NotSent
                    };
                    // `Some` is the error with which the router gives up.
                    if router.on_forward_failure(failure).is_some() {
                        break;
                    }
                }
                RoutingStep::Serve | RoutingStep::Reject(_) => break,
            }
        }
        prop_assert!(delivered <= 2);
    }
}

/// Returns the response to a poll of a partition that has `decision_count` unacknowledged decisions.
///
/// The decisions are numbered from 1, and each carries its number in its client name, `p<partition>.<number>`. `load`
/// is the epoch of the partition's owner. A cursor is `<load>.<last number returned>`. A cursor from another owner
/// restarts the poll from the first decision. A response has at most 400 decisions.
fn poll_partition(partition: Partition, decision_count: u64, load: u64, cursor: Option<&str>) -> DecisionsResponse {
    let after: u64 = match cursor.map(|cursor| cursor.split_once('.').unwrap()) {
        Some((cursor_load, number)) if cursor_load == load.to_string() => number.parse().unwrap(),
        _ => 0,
    };
    let last = decision_count.min(after + 400);
    let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
    let decision = |number: u64| {
        Decision::new(format!("p{partition}.{number}").parse().unwrap(), id.parse().unwrap(), Outcome::Committed, None)
    };
    DecisionsResponse::new((after + 1..=last).map(decision).collect(), format!("{load}.{last}"))
}
