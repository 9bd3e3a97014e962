use std::collections::BTreeMap;

use bytes::Bytes;
use ratified_cluster::{
    View,
    machine::Machine,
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

fn meta(etcd: &mut Etcd, state: ClusterState) -> Meta {
    Meta { state, ..read_view(etcd).meta.record }
}

/// Somebody who moves the store takes all partitions.
fn take_all(etcd: &mut Etcd, drawn: u128, loads: u64) -> Vec<FencingToken> {
    let view = read_view(etcd);
    let mut take = |partition| {
        let claim = Claim { loads, node: node(99), url: String::new(), tenure: ClaimState::Free, nonce: nonce(drawn) };
        match etcd.run(ClaimPartition::for_maintenance(keys(), &view, partition, claim)).unwrap() {
            ClaimResult::Ours(hold) => *hold,
            ClaimResult::Missed => panic!("somebody was there"),
        }
    };
    view.meta.record.partitions.all().map(&mut take).collect()
}

fn settle(etcd: &mut Etcd, to: ClusterState, holds: &[FencingToken]) -> bool {
    let (seen, wanted) = (read_view(etcd).meta, meta(etcd, to));
    etcd.run(FinishMigration::new(keys(), seen, wanted, holds.to_vec())).unwrap()
}

fn records(of: &[(&str, &str)]) -> BTreeMap<Bytes, Bytes> {
    of.iter().map(|(key, value)| ((*key).to_owned().into(), (*value).to_owned().into())).collect()
}

/// A cluster of one partition that was given up, with records of its old owner.
fn left() -> Etcd {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let hold = claim(&mut etcd, 0, 1, 10);
    let mut log = load(&mut etcd, &hold).unwrap().0;
    append(&mut etcd, &hold, &mut log, batch(1, &["ma=old", "pa/1=old"]));
    let holds = take_all(&mut etcd, 50, 0);
    assert!(settle(&mut etcd, ClusterState::Moved, &holds));
    etcd
}

fn empty(etcd: &mut Etcd, view: &View) -> bool {
    let wanted = Meta { state: ClusterState::Importing, ..view.meta.record };
    etcd.run(ResetCluster::new(keys(), view, wanted)).unwrap()
}

#[test]
fn a_store_takes_the_place_of_a_cluster_that_was_left_and_goes_on_above_its_loads() {
    let mut etcd = left();
    let view = read_view(&mut etcd);
    assert!(empty(&mut etcd, &view));
    let holds = take_all(&mut etcd, 60, 700);
    assert_eq!(holds[0].claim().loads, 700);
    let expected = records(&[("ca/1", "x"), ("ca/2", "y"), ("ma", "new"), ("pa/2", "z")]);
    let filling = import_records(holds[0].clone(), LAYOUT, &expected).unwrap();
    assert_eq!(filling.remaining_keys(), 3, "what is in a cell is one value");
    etcd.run(filling).unwrap();
    assert_eq!(load(&mut etcd, &holds[0]).unwrap().1, ["ca/1=x", "ca/2=y", "ma=new", "pa/2=z"]);
    assert!(settle(&mut etcd, ClusterState::Ready, &holds));
    let next = claim(&mut etcd, 0, 1, 70);
    assert_eq!(next.claim().loads, 701);
    let (mut log, _) = load(&mut etcd, &next).unwrap();
    append(&mut etcd, &next, &mut log, batch(1, &["ma=newer"]));
    assert_eq!(load(&mut etcd, &next).unwrap().1, ["ca/1=x", "ca/2=y", "ma=newer", "pa/2=z"]);
}

#[test]
fn a_cluster_is_given_up_only_as_it_was_read() {
    let mut etcd = bootstrapped_etcd(2);
    join(&mut etcd, 1, &member(1));
    let holds = take_all(&mut etcd, 50, 0);
    claim(&mut etcd, 1, 1, 10);
    assert!(!settle(&mut etcd, ClusterState::Moved, &holds), "a coordinator was started");
    let (first, second) = (take_all(&mut etcd, 51, 0), take_all(&mut etcd, 52, 0));
    assert!(!settle(&mut etcd, ClusterState::Moved, &first), "it is moved elsewhere");
    let ready = read_view(&mut etcd);
    assert!(settle(&mut etcd, ClusterState::Moved, &second));
    assert_eq!(etcd.run(claim_machine(&ready, 0, 1, 11)), Ok(ClaimResult::Missed), "nobody takes what was moved");
    let view = read_view(&mut etcd);
    assert_eq!(tokens_for_nonce(&keys(), &view, nonce(52)), Some(second));
    assert_eq!(tokens_for_nonce(&keys(), &view, nonce(51)), None);
}

/// Whatever comes late of one who died harms nobody who moves the same store after him.
#[test]
fn nothing_of_a_move_that_died_lands_on_the_next_one() {
    let mut etcd = left();
    let view = read_view(&mut etcd);
    let wanted = meta(&mut etcd, ClusterState::Importing);
    let mut dying = ResetCluster::new(keys(), &view, wanted);
    let mut sent = vec![dying.command()];
    dying.answer(etcd.txn(&sent[0]).unwrap()).unwrap();
    sent.push(dying.command());
    dying.answer(etcd.txn(&sent[1]).unwrap()).unwrap();
    let old = take_all(&mut etcd, 60, 5);
    sent.push(import_records(old[0].clone(), LAYOUT, &records(&[("ma", "dead")])).unwrap().command());
    sent.push(
        FinishMigration::new(keys(), read_view(&mut etcd).meta, meta(&mut etcd, ClusterState::Ready), old).command(),
    );

    let view = read_view(&mut etcd);
    assert!(empty(&mut etcd, &view));
    let holds = take_all(&mut etcd, 61, 5);
    etcd.run(import_records(holds[0].clone(), LAYOUT, &records(&[("ma", "alive")])).unwrap()).unwrap();
    let before = etcd.clone();
    for late in sent {
        assert!(!etcd.txn(&late).unwrap().succeeded, "{late:?}");
    }
    assert_eq!(etcd, before);
    assert!(settle(&mut etcd, ClusterState::Ready, &holds));
}

#[test]
fn an_answer_that_was_lost_is_found_to_have_come_to_something() {
    let mut etcd = left();
    let view = read_view(&mut etcd);
    let wanted = meta(&mut etcd, ClusterState::Importing);
    let emptying = ResetCluster::new(keys(), &view, wanted);
    etcd.txn(&emptying.command()).unwrap();
    assert_eq!(etcd.run(emptying), Ok(true));
    let holds = take_all(&mut etcd, 60, 5);
    let settling = FinishMigration::new(keys(), read_view(&mut etcd).meta, meta(&mut etcd, ClusterState::Ready), holds);
    etcd.txn(&settling.command()).unwrap();
    assert_eq!(etcd.run(settling), Ok(true));
}

#[test]
fn a_place_is_vacant_if_the_same_store_was_moved_from_it_and_this_one_is_newer() {
    let (mut etcd, own) = (left(), Uuid::from_u128(9));
    let view = read_view(&mut etcd);
    let loads = view.claims[&partition(0)].record.loads;
    assert_eq!(check_vacant(&view, own, loads), Ok(()));
    assert_eq!(check_vacant(&view, own, loads - 1), Err(Occupied::Newer));
    assert_eq!(check_vacant(&view, Uuid::nil(), loads), Err(Occupied::Other(own)));
    assert!(empty(&mut etcd, &view));
    assert_eq!(check_vacant(&read_view(&mut etcd), own, 0), Ok(()), "an earlier attempt");
    assert_eq!(check_vacant(&read_view(&mut bootstrapped_etcd(1)), own, loads), Err(Occupied::Served));
}

#[test]
fn outcomes_that_no_value_has_room_for_are_told() {
    let mut etcd = bootstrapped_etcd(1);
    let hold = take_all(&mut etcd, 50, 0).remove(0);
    let record = |n: usize| (Bytes::from(format!("ca/{n}")), Bytes::from(vec![0; 100_000]));
    assert!(import_records(hold.clone(), LAYOUT, &(0..10).map(record).collect()).is_ok());
    let refused = import_records(hold, LAYOUT, &(0..11).map(record).collect()).unwrap_err();
    assert_eq!(refused.client, "a");
}
