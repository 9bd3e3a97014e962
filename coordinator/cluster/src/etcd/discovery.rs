//! Chooses the etcd cluster to use when the configured endpoints may belong to different ones.
//!
//! An etcd member that was reinstalled and did not rejoin is a healthy, empty cluster. Using it would create a second
//! *store*, that is, a second set of coordinator data.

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

#[derive(Default)]
struct Candidate {
    /// The number of endpoints that belong to the cluster.
    votes: usize,
    has_store: bool,
}

/// Chooses a cluster at startup. `observations` has the responses so far, and `endpoints` is the number of configured
/// endpoints.
///
/// A cluster needs more than half of the endpoints, or exactly half if it alone has a store. An empty cluster is never
/// preferred to one with a store.
pub fn choose(observations: &[EndpointObservation], endpoints: usize) -> Choice {
    let mut candidates = BTreeMap::<u64, Candidate>::new();
    for observation in observations {
        let candidate = candidates.entry(observation.cluster).or_default();
        candidate.votes += 1;
        candidate.has_store |= observation.has_store;
    }
    let store_count = candidates.values().filter(|candidate| candidate.has_store).count();
    let qualifies = |candidate: &Candidate| match (candidate.has_store, store_count) {
        // This is the only cluster with a store.
        (true, 1) => candidate.votes * 2 >= endpoints,
        // Several clusters have a store, or none has.
        (true, _) | (false, 0) => candidate.votes * 2 > endpoints,
        // This cluster is empty, and another has a store.
        (false, _) => false,
    };
    match candidates.into_iter().find(|(_, candidate)| qualifies(candidate)) {
        Some((cluster, _)) => Choice::Cluster(cluster),
        None if observations.len() < endpoints => Choice::Undecided,
        None => Choice::Conflict,
    }
}

/// Returns the cluster that has replaced `current`, if any. A snapshot restore can change a cluster's ID.
///
/// `seen` has the ID that each endpoint last reported, or `None` if it is unknown.
/// A successor has more than half of the endpoints, and `current` has none.
pub fn successor(current: u64, seen: &[Option<u64>]) -> Option<u64> {
    let votes = |cluster: u64| seen.iter().filter(|id| **id == Some(cluster)).count();
    seen.iter().flatten().copied().find(|cluster| votes(current) == 0 && votes(*cluster) * 2 > seen.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls `choose`. Each letter names the cluster of one endpoint, in capitals if it has a store. `-` is an endpoint
    /// that has not responded.
    fn chosen(endpoints: &str) -> Choice {
        let observe =
            |c: u8| EndpointObservation { cluster: c.to_ascii_lowercase().into(), has_store: c.is_ascii_uppercase() };
        let observations: Vec<_> = endpoints.bytes().filter(|c| *c != b'-').map(observe).collect();
        choose(&observations, endpoints.len())
    }

    #[test]
    fn a_minority_or_an_empty_cluster_never_displaces_the_store() {
        // Cluster `a` wins: it has a majority, or it has half of the endpoints and the only store.
        for endpoints in ["a", "A", "aa-", "baa", "bAA", "BAA", "A-", "bA", "aA-"] {
            assert_eq!(chosen(endpoints), Choice::Cluster(b'a'.into()), "{endpoints}");
        }
        // No cluster qualifies yet, and an endpoint has still to respond.
        for endpoints in ["-", "b-", "b--", "B--", "bc-", "AB-"] {
            assert_eq!(chosen(endpoints), Choice::Undecided, "{endpoints}");
        }
        // All have responded and no cluster qualifies. In `Abb`, the majority is empty while a minority has the store.
        for endpoints in ["ab", "AB", "Abb", "abc"] {
            assert_eq!(chosen(endpoints), Choice::Conflict, "{endpoints}");
        }
    }

    #[test]
    fn successor_needs_a_majority_and_no_endpoint_in_the_current_cluster() {
        // The current cluster has the ID 1. Each slice has the cluster ID that each endpoint reported.
        assert_eq!(successor(1, &[Some(2), Some(2), None]), Some(2));
        // There is no successor while one endpoint is still in cluster 1, or while cluster 2 has no majority.
        assert_eq!(successor(1, &[Some(2), Some(2), Some(1)]), None);
        assert_eq!(successor(1, &[Some(2), None]), None);
        assert_eq!(successor(1, &[Some(1)]), None);
    }
}
