use std::collections::BTreeSet;

use ratified_cluster::{
    Partition,
    membership::SetState,
    ownership::{LocalNode, OwnershipChange, assign},
    schema::ClusterState,
};
use ratified_etcd_model::Etcd;

use crate::support::{bootstrapped_etcd, claim, expire_lease, join, keys, member, node, partition, read_view};

/// What a node does that is busy with what it holds.
fn acts(etcd: &mut Etcd, of: u128, is_calm: bool) -> Vec<OwnershipChange> {
    let view = read_view(etcd);
    let held = view.claims.iter().filter(|(_, claim)| claim.record.node == node(of));
    let busy: BTreeSet<Partition> = held.map(|(partition, _)| *partition).collect();
    assign(&view, &LocalNode { node: node(of), busy: &busy, loading: 0, is_calm })
}

/// Every node does what it has to, in turn, until nobody has anything to do; how often that took, and who holds how many.
fn settle(etcd: &mut Etcd, nodes: &[u128]) -> (usize, Vec<usize>) {
    let mut drawn = 1000;
    for round in 0..100 {
        let mut is_done = true;
        for of in nodes {
            for act in acts(etcd, *of, true) {
                is_done = false;
                drawn += 1;
                match act {
                    OwnershipChange::Claim(partition) => drop(claim(etcd, partition.number(), *of, drawn)),
                    OwnershipChange::Release(partition) => {
                        let seen = read_view(etcd).claims.remove(&partition).unwrap();
                        let nonce = crate::support::nonce(drawn);
                        etcd.run(ratified_cluster::ownership::ReleasePartition::from_view(
                            keys(),
                            partition,
                            seen,
                            nonce,
                        ))
                        .unwrap();
                    }
                }
            }
        }
        if is_done {
            let view = read_view(etcd);
            let held = |of: &u128| view.claims.values().filter(|claim| claim.record.node == node(*of)).count();
            return (round, nodes.iter().map(held).collect());
        }
    }
    panic!("it never ends");
}

#[test]
fn what_is_free_is_dealt_evenly_and_four_are_claimed_at_once() {
    let mut etcd = bootstrapped_etcd(16);
    for number in [1, 2, 3] {
        join(&mut etcd, number, &member(number));
    }
    let view = read_view(&mut etcd);
    let nothing = BTreeSet::new();
    let acts =
        |number, loading| assign(&view, &LocalNode { node: node(number), busy: &nothing, loading, is_calm: true });
    assert_eq!([1, 2, 3].map(|number| acts(number, 0).len()), [4, 4, 4]);
    assert_eq!([0, 3, 4, 9].map(|loading| acts(1, loading).len()), [4, 1, 0, 0]);
    let all: BTreeSet<_> = [1, 2, 3].into_iter().flat_map(|number| acts(number, 0)).collect();
    assert_eq!(all.len(), 12, "nobody claims what another one claims");
    let (_, mut held) = settle(&mut etcd, &[1, 2, 3]);
    held.sort_unstable();
    assert_eq!(held, [5, 5, 6]);
}

#[test]
fn what_a_dead_node_held_goes_to_those_that_live_and_a_new_one_gets_its_share() {
    let mut etcd = bootstrapped_etcd(16);
    for number in [1, 2] {
        join(&mut etcd, number, &member(number));
    }
    assert_eq!(settle(&mut etcd, &[1, 2]).1, [8, 8]);
    expire_lease(&mut etcd, 1);
    assert_eq!(settle(&mut etcd, &[2]).1, [16]);
    join(&mut etcd, 3, &member(3));
    assert_eq!(settle(&mut etcd, &[2, 3]).1, [8, 8]);
}

#[test]
fn one_partition_moves_at_a_time_and_only_when_the_members_are_calm() {
    let mut etcd = bootstrapped_etcd(4);
    join(&mut etcd, 1, &member(1));
    settle(&mut etcd, &[1]);
    join(&mut etcd, 2, &member(2));
    assert_eq!(acts(&mut etcd, 1, false), []);
    assert_eq!(acts(&mut etcd, 1, true), [OwnershipChange::Release(partition(0))]);
    assert_eq!(acts(&mut etcd, 2, true), []);
}

#[test]
fn a_node_that_refuses_a_partition_does_not_get_it_and_nobody_gives_it_up_for_it() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    let mut refusing = member(2);
    refusing.refuses = BTreeSet::from([partition(0), partition(1)]);
    join(&mut etcd, 2, &refusing);
    assert_eq!(acts(&mut etcd, 2, true), []);
    assert_eq!(settle(&mut etcd, &[1, 2]).1, [2, 0]);
}

#[test]
fn a_node_that_leaves_gives_up_everything_and_takes_nothing() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    settle(&mut etcd, &[1]);
    let mut leaving = member(1);
    leaving.is_leaving = true;
    join(&mut etcd, 1, &leaving);
    assert_eq!(
        acts(&mut etcd, 1, false),
        [OwnershipChange::Release(partition(0)), OwnershipChange::Release(partition(1))]
    );
    join(&mut etcd, 2, &member(2));
    assert_eq!(settle(&mut etcd, &[2]).1, [0], "they are held as long as their holder is a member");
}

#[test]
fn a_claim_that_its_node_knows_nothing_of_is_given_up() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    claim(&mut etcd, 0, 1, 10);
    let view = read_view(&mut etcd);
    let nothing = BTreeSet::new();
    let own = LocalNode { node: node(1), busy: &nothing, loading: 0, is_calm: false };
    assert_eq!(assign(&view, &own), [OwnershipChange::Release(partition(0))]);
}

#[test]
fn nobody_takes_anything_of_a_cluster_that_is_not_ready() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let meta = read_view(&mut etcd).meta;
    etcd.run(SetState::new(keys(), meta, ClusterState::Halted)).unwrap();
    assert_eq!(acts(&mut etcd, 1, true), []);
}
