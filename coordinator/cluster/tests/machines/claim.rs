use ratified_cluster::{
    Seq,
    machine::{Machine, MachineError, WriteApplied},
    membership::{BootstrapCluster, ProbeCompares, SetState},
    ownership::{ClaimResult, ConfirmOwnership, ReleasePartition},
    schema::{Claim, ClaimState, ClusterState, Record},
};

use crate::support::{
    bootstrapped_etcd, claim, claim_machine, expire_lease, join, keys, member, nonce, partition, read_view,
};

#[test]
fn the_first_claim_begins_the_log_and_the_next_one_leaves_it_alone() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    let hold = claim(&mut etcd, 0, 1, 10);
    assert!(etcd.get(&keys().entry(partition(0), Seq(0))).is_some());
    assert!(etcd.get(&keys().compaction_state(partition(0))).is_some());
    etcd.set(keys().compaction_state(partition(0)), Some("counted".into()));
    etcd.run(ReleasePartition::new(hold, nonce(11))).unwrap();
    claim(&mut etcd, 0, 1, 12);
    assert_eq!(etcd.get(&keys().compaction_state(partition(0))), Some(&"counted".into()));
}

#[test]
fn loads_grow_with_each_claim_and_are_above_the_revision_it_was_decided_at() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let seen = read_view(&mut etcd).revision;
    let first = claim(&mut etcd, 0, 1, 10);
    assert_eq!(first.claim().loads, seen.0);
    etcd.run(ReleasePartition::new(first, nonce(11))).unwrap();
    // As in an etcd that was restored: few revisions, and claims that have seen many.
    let far = Claim { loads: 1000, tenure: ClaimState::Free, ..claim(&mut etcd, 0, 1, 12).claim().clone() };
    etcd.set(keys().claim(partition(0)), Some(far.encode()));
    assert_eq!(claim(&mut etcd, 0, 1, 13).claim().loads, 1001);
}

#[test]
fn of_two_who_saw_the_same_one_gets_it() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    join(&mut etcd, 2, &member(2));
    let view = read_view(&mut etcd);
    assert!(matches!(etcd.run(claim_machine(&view, 0, 1, 10)), Ok(ClaimResult::Ours(..))));
    assert_eq!(etcd.run(claim_machine(&view, 0, 2, 20)), Ok(ClaimResult::Missed));
}

#[test]
fn who_holds_a_partition_and_is_a_member_again_keeps_it() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    join(&mut etcd, 2, &member(2));
    let hold = claim(&mut etcd, 0, 1, 10);
    expire_lease(&mut etcd, 1);
    let without = read_view(&mut etcd);
    join(&mut etcd, 1, &member(1));
    assert_eq!(etcd.run(claim_machine(&without, 0, 2, 20)), Ok(ClaimResult::Missed));
    assert_eq!(etcd.run(ConfirmOwnership::new(hold)), Ok(()));
    expire_lease(&mut etcd, 1);
    assert!(matches!(etcd.run(claim_machine(&without, 0, 2, 21)), Ok(ClaimResult::Ours(..))));
}

#[test]
fn who_is_no_member_or_sees_another_cluster_gets_nothing() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let view = read_view(&mut etcd);
    expire_lease(&mut etcd, 1);
    assert_eq!(etcd.run(claim_machine(&view, 0, 1, 10)), Ok(ClaimResult::Missed));
    join(&mut etcd, 1, &member(1));
    let halted = etcd.run(SetState::new(keys(), view.meta.clone(), ClusterState::Halted)).unwrap();
    assert_eq!(halted.record.state, ClusterState::Halted);
    assert_eq!(etcd.run(claim_machine(&view, 0, 1, 10)), Ok(ClaimResult::Missed));
}

#[test]
fn a_claim_whose_answer_was_lost_is_ours_when_it_is_asked_again() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let view = read_view(&mut etcd);
    let machine = claim_machine(&view, 0, 1, 10);
    etcd.txn(&machine.command()).unwrap();
    let Ok(ClaimResult::Ours(hold)) = etcd.run(machine) else { panic!("it is ours") };
    assert_eq!(etcd.run(ConfirmOwnership::new(*hold)), Ok(()));
}

#[test]
fn an_owner_that_was_overtaken_has_no_proof_and_frees_nothing() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    join(&mut etcd, 2, &member(2));
    let old = claim(&mut etcd, 0, 1, 10);
    expire_lease(&mut etcd, 1);
    let new = claim(&mut etcd, 0, 2, 20);
    let found = Some(Box::new(new.claim().clone()));
    assert_eq!(
        etcd.run(ConfirmOwnership::new(old.clone())),
        Err(MachineError::Lost { found, landed: WriteApplied::No })
    );
    etcd.run(ReleasePartition::new(old, nonce(11))).unwrap();
    assert_eq!(etcd.run(ConfirmOwnership::new(new)), Ok(()));
}

#[test]
fn a_node_frees_what_it_holds_without_knowing() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    claim(&mut etcd, 0, 1, 10);
    let seen = read_view(&mut etcd).claims.remove(&partition(0)).unwrap();
    etcd.run(ReleasePartition::from_view(keys(), partition(0), seen, nonce(11))).unwrap();
    assert_eq!(read_view(&mut etcd).claims[&partition(0)].record.tenure, ClaimState::Free);
}

#[test]
fn a_cluster_is_made_once() {
    let mut etcd = bootstrapped_etcd(16);
    let mut other = read_view(&mut etcd).meta.record;
    other.partitions = 8.try_into().unwrap();
    let found = etcd.run(BootstrapCluster::new(keys(), other)).unwrap();
    assert_eq!(found.record.partitions.count(), 16);
}

#[test]
fn an_etcd_that_passes_over_compares_is_refused() {
    let mut etcd = bootstrapped_etcd(1);
    assert_eq!(etcd.run(ProbeCompares(keys())), Ok(()));
    let mut machine = ProbeCompares(keys());
    let mut without = machine.command();
    without.compares.clear();
    without.then = std::mem::take(&mut without.otherwise);
    let answer = etcd.txn(&without).unwrap();
    assert!(matches!(machine.answer(answer), Err(MachineError::Refused(_))));
}
