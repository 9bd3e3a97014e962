//! Claiming, confirming and releasing a partition, and the checks when a coordinator process, or *node*, starts.
//!
//! A partition's *claim* is the etcd value that names its owner. A *nonce* makes each claim unique. A node bases its
//! claim on a *view*: its snapshot of the live nodes and the claims.
//!
//! The tests run against an in-memory etcd. `bootstrapped_etcd(2)` creates a cluster with two partitions, and
//! `join(etcd, 1, ..)` registers node 1. `claim(etcd, 0, 1, 10)` claims partition 0 for node 1 with the nonce 10, and
//! returns the owner's fencing token.

use ratified_cluster::{
    machine::{Machine, MachineError, WriteApplied},
    membership::{BootstrapCluster, ProbeCompares, SetState},
    ownership::{ClaimResult, ConfirmOwnership, ReleasePartition},
    schema::{Claim, ClaimState, ClusterState, Record, Seq},
};

use crate::support::{
    bootstrapped_etcd, claim, claim_machine, expire_lease, join, keys, member, nonce, partition, read_view,
};

#[test]
fn only_the_first_claim_creates_the_log_and_the_compaction_state() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    let token = claim(&mut etcd, 0, 1, 10);
    // The first claim writes the log's first entry, and the key that tracks the progress of log compaction.
    assert!(etcd.get(&keys().entry(partition(0), Seq(0))).is_some());
    assert!(etcd.get(&keys().compaction_state(partition(0))).is_some());
    // Overwrite the compaction state with an arbitrary value, which the second claim must leave alone.
    etcd.set(keys().compaction_state(partition(0)), Some("counted".into()));
    // Release the partition, and claim it a second time.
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
    // The load number, `load_count`, is the owner's epoch. Without a previous claim, it is the view's etcd revision.
    assert_eq!(first.claim().load_count, view_revision.0);
    etcd.run(ReleasePartition::new(first, nonce(11))).unwrap();
    // The stored load number can be far above etcd's revision, for example after a restore. Imitate that with a
    // released claim whose load number is 1000. The next claim must still exceed it.
    let high_claim = Claim { load_count: 1000, state: ClaimState::Free, ..claim(&mut etcd, 0, 1, 12).claim().clone() };
    etcd.set(keys().claim(partition(0)), Some(high_claim.encode()));
    assert_eq!(claim(&mut etcd, 0, 1, 13).claim().load_count, 1001);
}

#[test]
fn only_one_of_two_claims_from_the_same_view_succeeds() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    join(&mut etcd, 2, &member(2));
    let view = read_view(&mut etcd);
    // `claim_machine` builds a claim from a given view, and takes the same numbers as `claim`. Both nodes saw the
    // partition as free. Node 1 wins it (`Claimed`), so the claim of node 2 fails (`Failed`).
    assert!(matches!(etcd.run(claim_machine(&view, 0, 1, 10)), Ok(ClaimResult::Claimed(..))));
    assert_eq!(etcd.run(claim_machine(&view, 0, 2, 20)), Ok(ClaimResult::Failed));
}

#[test]
fn owner_that_rejoins_before_a_takeover_keeps_its_partition() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    join(&mut etcd, 2, &member(2));
    let token = claim(&mut etcd, 0, 1, 10);
    // The owner's lease expires, and node 2 reads a view without it. The owner rejoins before node 2 acts.
    expire_lease(&mut etcd, 1);
    let view_without_owner = read_view(&mut etcd);
    join(&mut etcd, 1, &member(1));
    // The claim of node 2 is conditional on node 1 not being a member, so it fails. Node 1 is still the owner.
    assert_eq!(etcd.run(claim_machine(&view_without_owner, 0, 2, 20)), Ok(ClaimResult::Failed));
    assert_eq!(etcd.run(ConfirmOwnership::new(token)), Ok(()));
    // Once the owner's lease has expired again, a claim from the same view succeeds.
    expire_lease(&mut etcd, 1);
    assert!(matches!(etcd.run(claim_machine(&view_without_owner, 0, 2, 21)), Ok(ClaimResult::Claimed(..))));
}

#[test]
fn claim_fails_if_the_node_is_not_a_member_or_the_metadata_has_changed() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let view = read_view(&mut etcd);
    // The node's own lease expires after it has read the view, so its claim fails.
    expire_lease(&mut etcd, 1);
    assert_eq!(etcd.run(claim_machine(&view, 0, 1, 10)), Ok(ClaimResult::Failed));
    join(&mut etcd, 1, &member(1));
    // The node is a member again, but the cluster is halted after the view was read, so the claim fails again.
    let halted = etcd.run(SetState::new(keys(), view.meta.clone(), ClusterState::Halted)).unwrap();
    assert_eq!(halted.record.state, ClusterState::Halted);
    assert_eq!(etcd.run(claim_machine(&view, 0, 1, 10)), Ok(ClaimResult::Failed));
}

#[test]
fn retried_claim_succeeds_if_the_first_attempt_was_applied() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let view = read_view(&mut etcd);
    let machine = claim_machine(&view, 0, 1, 10);
    // etcd applies the first attempt, but its response is lost.
    etcd.txn(&machine.command()).unwrap();
    let Ok(ClaimResult::Claimed(token)) = etcd.run(machine) else { panic!("the retry must recognize its own claim") };
    // The token from the retry matches the claim in etcd.
    assert_eq!(etcd.run(ConfirmOwnership::new(*token)), Ok(()));
}

#[test]
fn fenced_owner_can_neither_confirm_ownership_nor_release_the_new_claim() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    join(&mut etcd, 2, &member(2));
    // Node 1 owns the partition until its lease expires and node 2 takes over.
    let old_token = claim(&mut etcd, 0, 1, 10);
    expire_lease(&mut etcd, 1);
    let new_token = claim(&mut etcd, 0, 2, 20);
    // Node 1's check of its ownership returns `Lost` with the claim of node 2. The check writes nothing, so `landed`,
    // which is whether etcd applied a write, is `No`.
    let found = Some(Box::new(new_token.claim().clone()));
    assert_eq!(
        etcd.run(ConfirmOwnership::new(old_token.clone())),
        Err(MachineError::Lost { found, landed: WriteApplied::No })
    );
    // Node 1's release returns no error, but must leave the claim of node 2 in place.
    etcd.run(ReleasePartition::new(old_token, nonce(11))).unwrap();
    assert_eq!(etcd.run(ConfirmOwnership::new(new_token)), Ok(()));
}

#[test]
fn node_without_a_token_releases_its_claim_from_the_view() {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    claim(&mut etcd, 0, 1, 10);
    // The token was discarded, so the release uses the claim in the view. `state` then shows that it is free.
    let current = read_view(&mut etcd).claims.remove(&partition(0)).unwrap();
    etcd.run(ReleasePartition::from_view(keys(), partition(0), current, nonce(11))).unwrap();
    assert_eq!(read_view(&mut etcd).claims[&partition(0)].record.state, ClaimState::Free);
}

#[test]
fn second_bootstrap_returns_the_existing_cluster() {
    let mut etcd = bootstrapped_etcd(16);
    // A second node starts with a partition count of 8. The stored count must win.
    let mut other_meta = read_view(&mut etcd).meta.record;
    other_meta.partitions = 8.try_into().unwrap();
    let existing = etcd.run(BootstrapCluster::new(keys(), other_meta)).unwrap();
    assert_eq!(existing.record.partitions.count(), 16);
}

#[test]
fn probe_rejects_an_etcd_that_ignores_compares() {
    let mut etcd = bootstrapped_etcd(1);
    // The probe sends a transaction with a condition (*compare*) that cannot hold. A correct etcd fails that condition,
    // so the probe passes.
    assert_eq!(etcd.run(ProbeCompares(keys())), Ok(()));
    let mut machine = ProbeCompares(keys());
    // Imitate an etcd that ignores the probe's condition: remove the condition, so that the transaction succeeds.
    let mut unconditional = machine.command();
    unconditional.compares.clear();
    unconditional.then = std::mem::take(&mut unconditional.otherwise);
    let response = etcd.txn(&unconditional).unwrap();
    // Fencing depends on conditions, so the probe must report a permanent error (`Rejected`) for such an etcd.
    assert!(matches!(machine.handle_response(response), Err(MachineError::Rejected(_))));
}
