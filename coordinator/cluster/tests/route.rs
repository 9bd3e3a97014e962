//! Calls over several partitions give what one engine would, whatever each partition answers and when.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test harness: a failure here is a failed test")]

use std::collections::{BTreeMap, BTreeSet};

use proptest::{collection::vec, prelude::*};
use ratified_cluster::{
    Partition, Partitions,
    routing::{
        Cursors, ForwardFailure, Owner, PageAllocation, PartitionLocation, PartitionPageTokens, Ranked, RequestRouter,
        RoutingStep, allocate_page, merge_by_name, merge_by_rank,
    },
};
use ratified_protocol::{ClientItem, ClientName, Decision, DecisionsAnswer, Epoch, List, Outcome};

/// How long something has been so, and which one it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Aged(u16, usize);

impl Ranked for Aged {
    type Rank = u16;

    fn rank(&self) -> u16 {
        self.0
    }
}

fn name(number: u16) -> ClientName {
    format!("job{number:03}").parse().unwrap()
}

/// One page of a partition that looks at no more than so many names, as an engine does.
fn page(clients: &BTreeSet<ClientName>, after: Option<&str>, size: usize, visits: usize) -> List<ClientItem> {
    let mut names = clients.iter().filter(|name| after.is_none_or(|after| name.as_str() > after)).peekable();
    let taken: Vec<_> = names.by_ref().take(size.min(visits)).cloned().collect();
    let token = taken.last().filter(|_| names.peek().is_some()).map(ClientName::to_string);
    // Some of those that were looked at are not asked for.
    let items = taken.into_iter().filter(|name| !name.as_str().ends_with('7'));
    List::new(items.map(|name| ClientItem::new(name, Epoch::FIRST)).collect(), token)
}

proptest! {
    #[test]
    fn a_listing_over_partitions_has_each_item_once_and_in_order(
        numbers in vec(0_u16..1000, 0..80),
        partitions in 1_u16..8,
        size in 1_usize..12,
        visits in vec(1_usize..12, 8),
    ) {
        let partitions = Partitions::new(partitions).unwrap();
        let all: BTreeSet<_> = numbers.into_iter().map(name).collect();
        let of = |partition| all.iter().filter(|name| partitions.of(name) == partition).cloned().collect::<BTreeSet<_>>();
        let (mut listed, mut token) = (Vec::new(), None::<String>);
        for _ in 0..=all.len() + 1 {
            let ask = |partition| page(&of(partition), token.as_deref(), size, visits[usize::from(partition.number())]);
            let merged = merge_by_name(partitions.all().map(ask).collect(), size).unwrap();
            prop_assert!(merged.items.len() <= size);
            listed.extend(merged.items.into_iter().map(|item| item.client_name));
            token = merged.next_page_token;
            if token.is_none() {
                break;
            }
        }
        prop_assert_eq!(token, None, "it comes to an end");
        let expected: Vec<_> = all.into_iter().filter(|name| !name.as_str().ends_with('7')).collect();
        prop_assert_eq!(listed, expected);
    }
}

proptest! {
    /// Its places are known to the partitions only, and each looks no further than it likes.
    #[test]
    fn a_list_in_another_order_than_names_has_each_item_once_and_the_first_first(
        ages in vec((0_u16..20, 0_usize..5), 0..60),
        size in 1_usize..12,
        visits in vec(1_usize..12, 5),
    ) {
        let partitions = Partitions::new(5).unwrap();
        let mut lists = vec![Vec::new(); 5];
        for (number, (age, partition)) in ages.iter().enumerate() {
            lists[*partition].push(Aged(*age, number));
        }
        lists.iter_mut().for_each(|list| list.sort_unstable());
        let page = |partition: Partition, place: Option<&str>, size: usize| {
            let at = usize::from(partition.number());
            let from: usize = place.map_or(0, |place| place.parse().unwrap());
            let end = lists[at].len().min(from + size.min(visits[at]));
            List::new(lists[at][from..end].to_vec(), (end < lists[at].len()).then(|| end.to_string()))
        };
        let (mut listed, mut token) = (Vec::new(), None::<String>);
        for turn in 0..=ages.len() {
            let mut places = PartitionPageTokens::parse(token.as_deref(), partitions).unwrap();
            let from: BTreeMap<_, _> = places.iter().map(|(p, place)| (p, place.map(str::to_owned))).collect();
            let ask = |p: Partition, size| (p, page(p, from[&p].as_deref(), size));
            let PageAllocation { mut whole, again } = allocate_page(from.keys().map(|p| ask(*p, size)).collect(), size);
            whole.extend(again.into_iter().map(|(p, size)| ask(p, size)));
            let mut items = BTreeMap::new();
            for (partition, page) in whole {
                places.advance(partition, page.next_page_token);
                items.insert(partition, page.items);
            }
            let items = merge_by_rank(items);
            prop_assert!(items.len() <= size && items.is_sorted_by_key(|item| item.0));
            prop_assert!(turn > 0 || items.first().map(|item| item.0) == ages.iter().map(|(age, _)| *age).min());
            listed.extend(items);
            token = places.token();
            if token.is_none() {
                break;
            }
        }
        prop_assert_eq!(token, None, "it comes to an end");
        listed.sort_unstable_by_key(|item| item.1);
        prop_assert_eq!(listed, ages.iter().enumerate().map(|(number, (age, _))| Aged(*age, number)).collect::<Vec<_>>());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// Partitions that are silent, full or loaded anew make a participant hear some things twice, and nothing never.
    #[test]
    fn a_participant_hears_every_decision_of_each_partition_in_order(
        polls in vec(vec((0_u8..4, 0_u8..10), 3), 0..6),
    ) {
        let partitions = Partitions::new(3).unwrap();
        // Of each partition how many decisions there are, and the number of its load.
        let mut engines: BTreeMap<_, (u64, u64)> = partitions.all().map(|partition| (partition, (0, 1))).collect();
        let mut heard: BTreeMap<_, u64> = BTreeMap::new();
        let mut after = Cursors::default();
        let quiet = vec![vec![(0, 9); 3]; 16];
        for (turn, poll) in polls.into_iter().chain(quiet).enumerate() {
            let mut answers = BTreeMap::new();
            for (partition, (decided, luck)) in partitions.all().zip(poll) {
                let (decisions, loads) = engines.get_mut(&partition).unwrap();
                *decisions += u64::from(decided) * 100;
                *loads += u64::from(luck == 0);
                if luck >= 3 {
                    answers.insert(partition, pull(partition, *decisions, *loads, after.of(partition)));
                }
            }
            if answers.is_empty() {
                continue;
            }
            let answer = after.clone().merge_decisions(answers, turn);
            for decision in &answer.decisions {
                let (partition, number) = decision.client_name.as_str()[1..].split_once('.').unwrap();
                let (partition, number): (u16, u64) = (partition.parse().unwrap(), number.parse().unwrap());
                let last = heard.entry(partition).or_default();
                prop_assert!(number <= *last + 1, "{partition} tells {number} after {last}");
                *last = (*last).max(number);
            }
            after = answer.cursor.parse().unwrap();
        }
        for (partition, (decisions, _)) in engines {
            prop_assert_eq!(heard.get(&partition.number()).copied().unwrap_or_default(), decisions);
        }
    }

    /// A request is at two nodes beside the first one at most, and none that was forwarded goes further.
    #[test]
    fn a_request_is_sent_to_two_nodes_at_most_that_have_taken_it(
        seen in vec((0_u8..4, any::<bool>()), 1..40),
        was_forwarded in any::<bool>(),
    ) {
        let mut way = RequestRouter::new(was_forwarded);
        let mut sent = 0;
        for (looks, (place, takes)) in seen.into_iter().enumerate() {
            let owner = Owner { url: String::new(), loads: looks as u64 };
            let place = [PartitionLocation::There(owner), PartitionLocation::Nowhere, PartitionLocation::Loading, PartitionLocation::Here][usize::from(place)].clone();
            match way.next(&place, looks as u64, false) {
                RoutingStep::Wait => {}
                RoutingStep::Forward(_) => {
                    prop_assert!(!was_forwarded);
                    sent += u32::from(takes);
                    if way.on_forward_failure(if takes { ForwardFailure::NotOwner } else { ForwardFailure::Unreached }).is_some() {
                        break;
                    }
                }
                RoutingStep::Serve | RoutingStep::Refuse(_) => break,
            }
        }
        prop_assert!(sent <= 2);
    }
}

/// What an engine answers that has so many decisions, none of them acknowledged.
fn pull(partition: Partition, decisions: u64, loads: u64, after: Option<&str>) -> DecisionsAnswer {
    let after = after.map(|cursor| cursor.split_once('.').unwrap());
    let after = after.filter(|(load, _)| *load == loads.to_string()).map_or(0, |(_, number)| number.parse().unwrap());
    let last = decisions.min(after + 400);
    let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
    let decision = |number: u64| {
        Decision::new(format!("p{partition}.{number}").parse().unwrap(), id.parse().unwrap(), Outcome::Committed, None)
    };
    DecisionsAnswer::new((after + 1..=last).map(decision).collect(), format!("{loads}.{last}"))
}
