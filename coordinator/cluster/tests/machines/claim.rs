//! Claiming, confirming and releasing a partition, and the checks when a node starts.
//!
//! A partition's *claim* is the etcd value that names its owner. It contains a unique *nonce*, and a *load number*
//! (`loads`), which grows with each claim like a leader epoch in Kafka. A node bases its claim on a *view*: its
//! snapshot of the live nodes and the claims.
//!
//! The tests run against an in-memory etcd. `bootstrapped_etcd(2)` creates a cluster with two partitions, and
//! `join(etcd, 1, ..)` registers node 1. `claim(etcd, 0, 1, 10)` claims partition 0 for node 1 with the nonce 10, and
//! returns the owner's fencing token. `claim_machine` takes the same numbers, but only builds the operation, which
//! `etcd.run` then runs.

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
fn only_the_first_claim_creates_the_log_and_the_compaction_state() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    let token = claim(&mut etcd, 0, 1, 10);
    assert!(etcd.get(&keys().entry(partition(0), Seq(0))).is_some());
    assert!(etcd.get(&keys().compaction_state(partition(0))).is_some());
    // Overwrite the compaction state with an arbitrary value, which the second claim must leave alone.
    etcd.set(keys().compaction_state(partition(0)), Some("counted".into()));
    etcd.run(ReleasePartition::new(token, nonce(11))).unwrap();
    claim(&mut etcd, 0, 1, 12);
    assert_eq!(etcd.get(&keys().compaction_state(partition(0))), Some(&"counted".into()));
}

#[test]
fn load_number_exceeds_the_previous_one_and_is_at_least_the_revision_of_the_view() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let view_revision = read_view(&mut etcd).revision;
    let first = claim(&mut etcd, 0, 1, 10);
    assert_eq!(first.claim().loads, view_revision.0);
    etcd.run(ReleasePartition::new(first, nonce(11))).unwrap();
    // After a restore, the stored load number can be far above etcd's revision.
    let high_claim = Claim { loads: 1000, tenure: ClaimState::Free, ..claim(&mut etcd, 0, 1, 12).claim().clone() };
    etcd.set(keys().claim(partition(0)), Some(high_claim.encode()));
    assert_eq!(claim(&mut etcd, 0, 1, 13).claim().loads, 1001);
}

#[test]
fn only_one_of_two_claims_from_the_same_view_succeeds() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    join(&mut etcd, 2, &member(2));
    let view = read_view(&mut etcd);
    assert!(matches!(etcd.run(claim_machine(&view, 0, 1, 10)), Ok(ClaimResult::Ours(..))));
    assert_eq!(etcd.run(claim_machine(&view, 0, 2, 20)), Ok(ClaimResult::Missed));
}

#[test]
fn owner_that_rejoins_before_a_takeover_keeps_its_partition() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    join(&mut etcd, 2, &member(2));
    let token = claim(&mut etcd, 0, 1, 10);
    expire_lease(&mut etcd, 1);
    let view_without_owner = read_view(&mut etcd);
    join(&mut etcd, 1, &member(1));
    assert_eq!(etcd.run(claim_machine(&view_without_owner, 0, 2, 20)), Ok(ClaimResult::Missed));
    assert_eq!(etcd.run(ConfirmOwnership::new(token)), Ok(()));
    expire_lease(&mut etcd, 1);
    assert!(matches!(etcd.run(claim_machine(&view_without_owner, 0, 2, 21)), Ok(ClaimResult::Ours(..))));
}

#[test]
fn claim_fails_if_the_node_is_not_a_member_or_the_metadata_has_changed() {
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
fn retried_claim_succeeds_if_the_first_attempt_was_applied() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let view = read_view(&mut etcd);
    let machine = claim_machine(&view, 0, 1, 10);
    // etcd applies the first attempt, but its response is lost.
    etcd.txn(&machine.command()).unwrap();
    let Ok(ClaimResult::Ours(token)) = etcd.run(machine) else { panic!("the retry must recognize its own claim") };
    assert_eq!(etcd.run(ConfirmOwnership::new(*token)), Ok(()));
}

#[test]
fn fenced_owner_can_neither_confirm_ownership_nor_release_the_new_claim() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    join(&mut etcd, 2, &member(2));
    let old_token = claim(&mut etcd, 0, 1, 10);
    expire_lease(&mut etcd, 1);
    let new_token = claim(&mut etcd, 0, 2, 20);
    let found = Some(Box::new(new_token.claim().clone()));
    assert_eq!(
        etcd.run(ConfirmOwnership::new(old_token.clone())),
        Err(MachineError::Lost { found, landed: WriteApplied::No })
    );
    etcd.run(ReleasePartition::new(old_token, nonce(11))).unwrap();
    assert_eq!(etcd.run(ConfirmOwnership::new(new_token)), Ok(()));
}

#[test]
fn node_without_a_token_releases_its_claim_from_the_view() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    claim(&mut etcd, 0, 1, 10);
    let current = read_view(&mut etcd).claims.remove(&partition(0)).unwrap();
    etcd.run(ReleasePartition::from_view(keys(), partition(0), current, nonce(11))).unwrap();
    assert_eq!(read_view(&mut etcd).claims[&partition(0)].record.tenure, ClaimState::Free);
}

#[test]
fn second_bootstrap_returns_the_existing_cluster() {
    let mut etcd = bootstrapped_etcd(16);
    let mut other_meta = read_view(&mut etcd).meta.record;
    other_meta.partitions = 8.try_into().unwrap();
    let existing = etcd.run(BootstrapCluster::new(keys(), other_meta)).unwrap();
    assert_eq!(existing.record.partitions.count(), 16);
}

#[test]
fn probe_rejects_an_etcd_that_ignores_compares() {
    let mut etcd = bootstrapped_etcd(1);
    assert_eq!(etcd.run(ProbeCompares(keys())), Ok(()));
    let mut machine = ProbeCompares(keys());
    // Imitate an etcd that ignores the probe's condition: remove the condition, so that the transaction succeeds.
    let mut unconditional = machine.command();
    unconditional.compares.clear();
    unconditional.then = std::mem::take(&mut unconditional.otherwise);
    let response = etcd.txn(&unconditional).unwrap();
    assert!(matches!(machine.answer(response), Err(MachineError::Refused(_))));
}
