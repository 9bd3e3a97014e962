//! Chooses the etcd cluster to use when the configured endpoints may belong to different ones.
//!
//! A member that was reinstalled and did not rejoin is a healthy, empty cluster. Using it would create a second store.

use std::collections::BTreeMap;

/// One endpoint's response to a read of the store's metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndpointObservation {
    /// etcd's `cluster_id`.
    pub cluster: u64,
    /// Whether a store exists under the configured prefix.
    pub has_store: bool,
}

/// The result of [`choose`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    /// Use the cluster with this ID.
    Cluster(u64),
    /// More endpoints must respond.
    Undecided,
    /// Every endpoint responded and no cluster qualifies. An operator must correct the list.
    Conflict,
}

/// Chooses a cluster at startup, given the responses from `endpoints` configured endpoints.
///
/// A cluster needs more than half of the endpoints, or exactly half if it alone has a store. An empty cluster is never
/// preferred to one with a store.
pub fn choose(sightings: &[EndpointObservation], endpoints: usize) -> Choice {
    let mut clusters = BTreeMap::<u64, (usize, bool)>::new();
    for sighting in sightings {
        let (votes, has_store) = clusters.entry(sighting.cluster).or_default();
        *votes += 1;
        *has_store |= sighting.has_store;
    }
    let stores = clusters.values().filter(|(_, has_store)| *has_store).count();
    let qualifies = |votes: usize, has_store: bool| match (has_store, stores) {
        (true, 1) => votes * 2 >= endpoints,
        (true, _) | (false, 0) => votes * 2 > endpoints,
        (false, _) => false,
    };
    match clusters.into_iter().find(|(_, (votes, has_store))| qualifies(*votes, *has_store)) {
        Some((cluster, _)) => Choice::Cluster(cluster),
        None if sightings.len() < endpoints => Choice::Undecided,
        None => Choice::Conflict,
    }
}

/// The cluster that has replaced `current`, given the ID last seen at each endpoint. A snapshot restore can change the ID.
///
/// A successor has more than half of the endpoints, and `current` has none.
pub fn successor(current: u64, seen: &[Option<u64>]) -> Option<u64> {
    let votes = |cluster: u64| seen.iter().filter(|id| **id == Some(cluster)).count();
    seen.iter().flatten().copied().find(|cluster| votes(current) == 0 && votes(*cluster) * 2 > seen.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter per endpoint: its cluster, in capitals if it has a store, or `-` for no response.
    fn chosen(endpoints: &str) -> Choice {
        let sighting =
            |c: u8| EndpointObservation { cluster: c.to_ascii_lowercase().into(), has_store: c.is_ascii_uppercase() };
        let sightings: Vec<_> = endpoints.bytes().filter(|c| *c != b'-').map(sighting).collect();
        choose(&sightings, endpoints.len())
    }

    #[test]
    fn a_minority_or_an_empty_cluster_never_displaces_the_store() {
        for endpoints in ["a", "A", "aa-", "baa", "bAA", "BAA", "A-", "bA", "aA-"] {
            assert_eq!(chosen(endpoints), Choice::Cluster(b'a'.into()), "{endpoints}");
        }
        for endpoints in ["-", "b-", "b--", "B--", "bc-", "AB-"] {
            assert_eq!(chosen(endpoints), Choice::Undecided, "{endpoints}");
        }
        for endpoints in ["ab", "AB", "Abb", "abc"] {
            assert_eq!(chosen(endpoints), Choice::Conflict, "{endpoints}");
        }
    }

    #[test]
    fn a_successor_needs_a_majority_and_the_former_cluster_gone() {
        assert_eq!(successor(1, &[Some(2), Some(2), None]), Some(2));
        assert_eq!(successor(1, &[Some(2), Some(2), Some(1)]), None);
        assert_eq!(successor(1, &[Some(2), None]), None);
        assert_eq!(successor(1, &[Some(1)]), None);
    }
}
