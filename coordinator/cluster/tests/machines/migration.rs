//! Migrating a *store*, which is all of a coordinator's data, into etcd or out of it.
//!
//! A migration first takes ownership of every partition by writing its *claim*, the etcd value that names the owner. It
//! then reads or writes the data, and finally sets the cluster's state: `Moved` after an export, and `Ready` after an
//! import.

use std::collections::BTreeMap;

use bytes::Bytes;
use ratified_cluster::{
    machine::Machine,
    membership::View,
    migration::{FinishMigration, Occupied, ResetCluster, check_vacant, import_records, tokens_for_nonce},
    ownership::{ClaimPartition, ClaimResult, FencingToken},
    schema::{Claim, ClaimState, ClusterState, Meta},
};
use ratified_etcd_model::Etcd;
use uuid::Uuid;

use crate::support::{
    LAYOUT, append, batch, bootstrapped_etcd, claim, claim_machine, join, keys, load, member, node, nonce, partition,
    read_view,
};

/// Returns the cluster's current metadata with `state` in place of its state.
fn meta_with_state(etcd: &mut Etcd, state: ClusterState) -> Meta {
    Meta { state, ..read_view(etcd).meta.record }
}

/// Claims every partition, as a migration does, and returns the fencing tokens.
///
/// The *nonce* is a unique value that identifies the migration in its claims. `load_count` is the minimum for their
/// *load number*, an owner epoch that must keep growing across a migration.
fn claim_all(etcd: &mut Etcd, nonce_number: u128, load_count: u64) -> Vec<FencingToken> {
    let view = read_view(etcd);
    let mut claim_one = |partition| {
        let claim = Claim {
            load_count,
            node: node(99),
            url: String::new(),
            state: ClaimState::Free,
            nonce: nonce(nonce_number),
        };
        match etcd.run(ClaimPartition::for_maintenance(keys(), &view, partition, claim)).unwrap() {
            ClaimResult::Claimed(token) => *token,
            ClaimResult::Failed => panic!("the migration failed to claim partition {partition}"),
        }
    };
    view.meta.record.partitions.all().map(&mut claim_one).collect()
}

/// Finishes a migration by setting the cluster's state. Returns `false` if a claim no longer matches `tokens`.
fn finish(etcd: &mut Etcd, state: ClusterState, tokens: &[FencingToken]) -> bool {
    let current = read_view(etcd).meta;
    let wanted = meta_with_state(etcd, state);
    etcd.run(FinishMigration::new(keys(), current, wanted, tokens.to_vec())).unwrap()
}

fn records(pairs: &[(&str, &str)]) -> BTreeMap<Bytes, Bytes> {
    pairs.iter().map(|(key, value)| ((*key).to_owned().into(), (*value).to_owned().into())).collect()
}

/// Returns a cluster with one partition whose store was exported. The old owner's records are still in etcd.
fn exported_cluster() -> Etcd {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    // Node 1 claims partition 0 with the nonce 10, and writes the records `ma` and `pa/1`.
    let token = claim(&mut etcd, 0, 1, 10);
    let mut log = load(&mut etcd, &token).unwrap().0;
    append(&mut etcd, &token, &mut log, batch(1, &["ma=old", "pa/1=old"]));
    // Export the store. The migration's nonce is 50, and 0 sets no minimum for its load number.
    let tokens = claim_all(&mut etcd, 50, 0);
    assert!(finish(&mut etcd, ClusterState::Moved, &tokens));
    etcd
}

/// Deletes the claims and the data to prepare an import. Returns `false` if the cluster no longer matches `view`.
fn reset(etcd: &mut Etcd, view: &View) -> bool {
    let wanted = Meta { state: ClusterState::Importing, ..view.meta.record };
    etcd.run(ResetCluster::new(keys(), view, wanted)).unwrap()
}

#[test]
fn import_replaces_an_exported_cluster_and_load_numbers_keep_growing() {
    let mut etcd = exported_cluster();
    let view = read_view(&mut etcd);
    // Delete the old data, and claim the partition for an import (nonce 60) of a store whose load number is 700.
    assert!(reset(&mut etcd, &view));
    let tokens = claim_all(&mut etcd, 60, 700);
    assert_eq!(tokens[0].claim().load_count, 700);
    // Import four records. Those named `c<client>/...` stand for a client's outcomes, and share one etcd value.
    let expected = records(&[("ca/1", "x"), ("ca/2", "y"), ("ma", "new"), ("pa/2", "z")]);
    let import = import_records(tokens[0].clone(), LAYOUT, &expected).unwrap();
    assert_eq!(import.remaining_keys(), 3, "the records `ca/1` and `ca/2` share one etcd value");
    etcd.run(import).unwrap();
    // The partition has only the imported records. The old `pa/1` is gone.
    assert_eq!(load(&mut etcd, &tokens[0]).unwrap().1, ["ca/1=x", "ca/2=y", "ma=new", "pa/2=z"]);
    assert!(finish(&mut etcd, ClusterState::Ready, &tokens));
    // Node 1 takes the imported partition. Its load number continues from the import's, and it can append.
    let new_token = claim(&mut etcd, 0, 1, 70);
    assert_eq!(new_token.claim().load_count, 701);
    let (mut log, _) = load(&mut etcd, &new_token).unwrap();
    append(&mut etcd, &new_token, &mut log, batch(1, &["ma=newer"]));
    assert_eq!(load(&mut etcd, &new_token).unwrap().1, ["ca/1=x", "ca/2=y", "ma=newer", "pa/2=z"]);
}

#[test]
fn export_finishes_only_if_all_its_claims_are_unchanged() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    let tokens = claim_all(&mut etcd, 50, 0);
    // Node 1 takes partition 1 from the export (nonce 50), and could change its data.
    claim(&mut etcd, 1, 1, 10);
    assert!(!finish(&mut etcd, ClusterState::Moved, &tokens), "a node has claimed a partition since");
    // Two more exports start. Only the later one (nonce 52) still has its claims.
    let first = claim_all(&mut etcd, 51, 0);
    let second = claim_all(&mut etcd, 52, 0);
    assert!(!finish(&mut etcd, ClusterState::Moved, &first), "another migration has replaced the claims");
    // Node 1 reads the cluster just before the export finishes. A claim based on that snapshot must fail (`Failed`),
    // because the cluster's state has changed since.
    let view_before_export = read_view(&mut etcd);
    assert!(finish(&mut etcd, ClusterState::Moved, &second));
    assert_eq!(
        etcd.run(claim_machine(&view_before_export, 0, 1, 11)),
        Ok(ClaimResult::Failed),
        "no node may claim a partition after the export"
    );
    let view = read_view(&mut etcd);
    // An interrupted migration can rebuild its tokens from its nonce, but only while its claims are in place.
    assert_eq!(tokens_for_nonce(&keys(), &view, nonce(52)), Some(second));
    assert_eq!(tokens_for_nonce(&keys(), &view, nonce(51)), None);
}

#[test]
fn delayed_writes_of_a_crashed_import_do_not_affect_the_next_import() {
    let mut etcd = exported_cluster();
    let view = read_view(&mut etcd);
    let wanted = meta_with_state(&mut etcd, ClusterState::Importing);
    // Collect the transactions of an import that crashes. etcd applies the two steps of its reset, which deletes the
    // old data. Its write of a record and its final update of the state are sent, but do not arrive yet.
    let mut crashed_reset = ResetCluster::new(keys(), &view, wanted);
    let mut sent = vec![crashed_reset.command()];
    crashed_reset.handle_response(etcd.txn(&sent[0]).unwrap()).unwrap();
    sent.push(crashed_reset.command());
    crashed_reset.handle_response(etcd.txn(&sent[1]).unwrap()).unwrap();
    // The import claims the partition, with the nonce 60 and the load number 5.
    let old_tokens = claim_all(&mut etcd, 60, 5);
    sent.push(import_records(old_tokens[0].clone(), LAYOUT, &records(&[("ma", "dead")])).unwrap().command());
    sent.push(
        FinishMigration::new(
            keys(),
            read_view(&mut etcd).meta,
            meta_with_state(&mut etcd, ClusterState::Ready),
            old_tokens,
        )
        .command(),
    );

    // A second import replaces the claim and writes its record. Then all four transactions of the first reach etcd, the
    // reset's two as duplicates. Each must fail and change nothing, so that the second import can finish.
    let view = read_view(&mut etcd);
    assert!(reset(&mut etcd, &view));
    let tokens = claim_all(&mut etcd, 61, 5);
    etcd.run(import_records(tokens[0].clone(), LAYOUT, &records(&[("ma", "alive")])).unwrap()).unwrap();
    let before = etcd.clone();
    for delayed in sent {
        assert!(!etcd.txn(&delayed).unwrap().succeeded, "{delayed:?}");
    }
    assert_eq!(etcd, before);
    assert!(finish(&mut etcd, ClusterState::Ready, &tokens));
}

#[test]
fn retried_reset_and_finish_succeed_if_the_first_attempt_was_applied() {
    let mut etcd = exported_cluster();
    let view = read_view(&mut etcd);
    let wanted = meta_with_state(&mut etcd, ClusterState::Importing);
    let reset_machine = ResetCluster::new(keys(), &view, wanted);
    // etcd applies the first attempt of the reset, but its response is lost. The retry must report success.
    etcd.txn(&reset_machine.command()).unwrap();
    assert_eq!(etcd.run(reset_machine), Ok(true));
    let tokens = claim_all(&mut etcd, 60, 5);
    let finish_machine = FinishMigration::new(
        keys(),
        read_view(&mut etcd).meta,
        meta_with_state(&mut etcd, ClusterState::Ready),
        tokens,
    );
    // The same holds for the final update of the state.
    etcd.txn(&finish_machine.command()).unwrap();
    assert_eq!(etcd.run(finish_machine), Ok(true));
}

#[test]
fn prefix_is_vacant_only_for_the_exported_store_and_not_for_an_older_copy() {
    let mut etcd = exported_cluster();
    // This is the id that `bootstrapped_etcd` gives every cluster.
    let cluster_id = Uuid::from_u128(9);
    let view = read_view(&mut etcd);
    let load_count = view.claims[&partition(0)].record.load_count;
    // `check_vacant` decides whether a store with this id and load number may be imported under the etcd key prefix.
    // The exported store may return. An older copy of it may not, and neither may a different store.
    assert_eq!(check_vacant(&view, cluster_id, load_count), Ok(()));
    assert_eq!(check_vacant(&view, cluster_id, load_count - 1), Err(Occupied::Newer));
    assert_eq!(check_vacant(&view, Uuid::nil(), load_count), Err(Occupied::Other(cluster_id)));
    // Start an import, and leave it unfinished.
    assert!(reset(&mut etcd, &view));
    assert_eq!(check_vacant(&read_view(&mut etcd), cluster_id, 0), Ok(()), "an interrupted import may be repeated");
    // A cluster that is in use (`Served`) is never overwritten.
    assert_eq!(check_vacant(&read_view(&mut bootstrapped_etcd(1)), cluster_id, load_count), Err(Occupied::Served));
}

#[test]
fn import_names_the_client_whose_outcomes_exceed_one_value() {
    let mut etcd = bootstrapped_etcd(1);
    let token = claim_all(&mut etcd, 50, 0).remove(0);
    // One etcd value holds at most 1 MiB. Ten records of client `a` fit, and eleven do not.
    let record = |n: usize| (Bytes::from(format!("ca/{n}")), Bytes::from(vec![0; 100_000]));
    assert!(import_records(token.clone(), LAYOUT, &(0..10).map(record).collect()).is_ok());
    let error = import_records(token, LAYOUT, &(0..11).map(record).collect()).unwrap_err();
    assert_eq!(error.client, "a");
}
