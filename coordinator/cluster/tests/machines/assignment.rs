//! Which partitions each coordinator process, or *node*, takes or releases. A node takes a partition by writing its
//! *claim*, the etcd value that names the owner. The cluster has no leader: every node calls `assign` on its own
//! *view*, a snapshot of the live nodes and the claims.
//!
//! The tests run against an in-memory etcd. `bootstrapped_etcd(16)` creates a cluster with 16 partitions, and
//! `join(etcd, 1, ..)` registers node 1 as a member of it.

use std::collections::BTreeSet;

use ratified_cluster::{
    membership::SetState,
    ownership::{LocalNode, OwnershipChange, ReleasePartition, assign},
    partition::Partition,
    schema::ClusterState,
};
use ratified_etcd_model::Etcd;

use crate::support::{bootstrapped_etcd, claim, expire_lease, join, keys, member, node, nonce, partition, read_view};

/// Returns the claims and releases that a node would start now, without applying them.
///
/// The node is assumed to be serving (`busy` with) every partition whose claim names it, and to be loading none.
/// `is_stable` is whether the membership has been stable for long enough to rebalance.
fn changes_of(etcd: &mut Etcd, node_number: u128, is_stable: bool) -> Vec<OwnershipChange> {
    let view = read_view(etcd);
    let own_claims = view.claims.iter().filter(|(_, claim)| claim.record.node == node(node_number));
    let busy: BTreeSet<Partition> = own_claims.map(|(partition, _)| *partition).collect();
    assign(&view, &LocalNode { node: node(node_number), busy: &busy, loading: 0, is_stable })
}

/// Lets the nodes apply their claims and releases in turn, until none has any left.
///
/// Returns the number of rounds with changes, and the number of partitions that each of `nodes` then owns.
fn converge(etcd: &mut Etcd, nodes: &[u128]) -> (usize, Vec<usize>) {
    // Each claim or release needs a unique value, its nonce.
    let mut nonce_number = 1000;
    for round in 0..100 {
        let mut has_converged = true;
        for node_number in nodes {
            for change in changes_of(etcd, *node_number, true) {
                has_converged = false;
                nonce_number += 1;
                match change {
                    OwnershipChange::Claim(partition) => {
                        claim(etcd, partition.number(), *node_number, nonce_number);
                    }
                    OwnershipChange::Release(partition) => {
                        let current = read_view(etcd).claims.remove(&partition).unwrap();
                        etcd.run(ReleasePartition::from_view(keys(), partition, current, nonce(nonce_number))).unwrap();
                    }
                }
            }
        }
        if has_converged {
            let view = read_view(etcd);
            let owned_count =
                |number: &u128| view.claims.values().filter(|claim| claim.record.node == node(*number)).count();
            return (round, nodes.iter().map(owned_count).collect());
        }
    }
    panic!("the assignment did not converge");
}

#[test]
fn free_partitions_are_spread_evenly_and_a_node_claims_at_most_four_at_once() {
    let mut etcd = bootstrapped_etcd(16);
    for number in [1, 2, 3] {
        join(&mut etcd, number, &member(number));
    }
    let view = read_view(&mut etcd);
    let no_partitions = BTreeSet::new();
    let claims_of = |number, loading| {
        assign(&view, &LocalNode { node: node(number), busy: &no_partitions, loading, is_stable: true })
    };
    // Each node's share is five or six partitions, but it starts only four claims at once.
    assert_eq!([1, 2, 3].map(|number| claims_of(number, 0).len()), [4, 4, 4]);
    // Each partition whose data the node is still loading counts against that limit: with three loading, it starts one
    // claim, and with four or more, none.
    assert_eq!([0, 3, 4, 9].map(|loading| claims_of(1, loading).len()), [4, 1, 0, 0]);
    // The nodes decide independently, yet their 3 * 4 claims are all for different partitions.
    let distinct: BTreeSet<_> = [1, 2, 3].into_iter().flat_map(|number| claims_of(number, 0)).collect();
    assert_eq!(distinct.len(), 12, "two nodes must not claim the same partition");
    // Once all claims are applied, the 16 partitions are spread as evenly as possible.
    let (_, mut owned_counts) = converge(&mut etcd, &[1, 2, 3]);
    owned_counts.sort_unstable();
    assert_eq!(owned_counts, [5, 5, 6]);
}

#[test]
fn partitions_of_a_dead_node_are_reassigned_and_a_new_node_gets_its_share() {
    let mut etcd = bootstrapped_etcd(16);
    for number in [1, 2] {
        join(&mut etcd, number, &member(number));
    }
    // Two nodes split the 16 partitions.
    assert_eq!(converge(&mut etcd, &[1, 2]).1, [8, 8]);
    // Node 1 dies, so node 2 takes all of them. Node 3 then joins, and gets half.
    expire_lease(&mut etcd, 1);
    assert_eq!(converge(&mut etcd, &[2]).1, [16]);
    join(&mut etcd, 3, &member(3));
    assert_eq!(converge(&mut etcd, &[2, 3]).1, [8, 8]);
}

#[test]
fn rebalancing_moves_one_partition_at_a_time_and_waits_for_stable_membership() {
    let mut etcd = bootstrapped_etcd(4);
    join(&mut etcd, 1, &member(1));
    converge(&mut etcd, &[1]);
    join(&mut etcd, 2, &member(2));
    // Node 1 owns all four partitions. Just after node 2 has joined, the membership is not stable (`false`), so nothing
    // moves.
    assert_eq!(changes_of(&mut etcd, 1, false), []);
    // Once it is stable, node 1 releases only one. Node 2 has nothing to claim until that release reaches etcd.
    assert_eq!(changes_of(&mut etcd, 1, true), [OwnershipChange::Release(partition(0))]);
    assert_eq!(changes_of(&mut etcd, 2, true), []);
}

#[test]
fn partition_is_neither_assigned_nor_rebalanced_to_a_node_that_declines_it() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    let mut declining = member(2);
    // A node lists in `declined` the partitions that it recently failed to serve.
    declining.declined = BTreeSet::from([partition(0), partition(1)]);
    join(&mut etcd, 2, &declining);
    assert_eq!(changes_of(&mut etcd, 2, true), []);
    // Node 1 gets both partitions, and keeps them despite the imbalance.
    assert_eq!(converge(&mut etcd, &[1, 2]).1, [2, 0]);
}

#[test]
fn leaving_node_releases_all_its_partitions_and_claims_none() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    converge(&mut etcd, &[1]);
    // Node 1 owns both partitions, and now announces that it is shutting down.
    let mut leaving = member(1);
    leaving.is_leaving = true;
    join(&mut etcd, 1, &leaving);
    assert_eq!(
        changes_of(&mut etcd, 1, false),
        [OwnershipChange::Release(partition(0)), OwnershipChange::Release(partition(1))]
    );
    // Those releases were only computed, and never sent to etcd. The partitions are not free yet, so a new node gets
    // none of them.
    join(&mut etcd, 2, &member(2));
    assert_eq!(converge(&mut etcd, &[2]).1, [0], "node 1 keeps its unreleased partitions while it is a member");
}

#[test]
fn node_releases_a_partition_that_it_owns_but_does_not_serve() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    // Node 1 claims partition 0, with the nonce 10.
    claim(&mut etcd, 0, 1, 10);
    let view = read_view(&mut etcd);
    let no_partitions = BTreeSet::new();
    // etcd names node 1 as the owner, but the node is not working on the partition. No other node may take it, so node
    // 1 must release it.
    let local = LocalNode { node: node(1), busy: &no_partitions, loading: 0, is_stable: false };
    assert_eq!(assign(&view, &local), [OwnershipChange::Release(partition(0))]);
}

#[test]
fn no_partition_is_claimed_while_the_cluster_is_halted() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    // Halt the cluster, as a node does when it detects that etcd was restored. The free partition must stay free.
    let meta = read_view(&mut etcd).meta;
    etcd.run(SetState::new(keys(), meta, ClusterState::Halted)).unwrap();
    assert_eq!(changes_of(&mut etcd, 1, true), []);
}
