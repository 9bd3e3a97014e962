//! Partitions in a real etcd: what is written is there for the next owner, and the one before is kept out.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a failure is the test's answer")]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ratified_cluster::{
    Keys, NodeId, Partition, Partitions, View,
    compaction::CompactionThresholds,
    etcd::{ErrorClass, LeaseId},
    machine::Machine,
    membership::{BootstrapCluster, ReadView, RegisterMember},
    schema::{ClusterState, Member, Meta},
};
use ratified_coordinator::store::{
    Batch, Change, Claim, ErrorKind, Store, StoreError,
    etcd::{ClaimRequest, EtcdOptions, EtcdStore, Gateway, GatewayOptions, TlsFiles},
};
use ratified_protocol::LoadNonce;
use ratified_servers::{Cutter, Etcd, cutter::Side, process::wait_for};
use tokio::runtime::Runtime;
use uuid::Uuid;

const PATIENCE: Duration = Duration::from_secs(60);
const FOLD_LATE: CompactionThresholds = CompactionThresholds { bytes: 1 << 20, entries: 1000 };

/// A cluster of one partition in an etcd, and the runtime of those who use it.
struct Cluster {
    runtime: Runtime,
    gateway: Arc<Gateway>,
    keys: Keys,
}

/// Everything that a load visits.
pub(crate) type Records = BTreeMap<Vec<u8>, Vec<u8>>;

impl Cluster {
    fn of(endpoints: &str) -> Self {
        let gateway = Gateway::new(GatewayOptions {
            endpoints: endpoints.split(',').map(|endpoint| endpoint.parse().unwrap()).collect(),
            request_timeout: Duration::from_secs(1),
            login: None,
            tls: TlsFiles::default(),
        });
        let runtime = Runtime::new().unwrap();
        let cluster = Self { runtime, gateway: Arc::new(gateway.unwrap()), keys: "r".parse().unwrap() };
        let (cluster_id, partitions) = (Uuid::from_u128(9), Partitions::ONE);
        let wanted = Meta { cluster_id, partitions, state: ClusterState::Ready };
        cluster.run(BootstrapCluster::new(cluster.keys.clone(), wanted));
        cluster
    }

    fn run<M: Machine>(&self, machine: M) -> M::Done {
        self.runtime.block_on(self.gateway.drive(machine, PATIENCE)).unwrap()
    }

    /// A node comes, and would use the partition.
    fn join(&self, number: u128, fold: CompactionThresholds) -> (LeaseId, EtcdStore) {
        self.join_for(number, fold, PATIENCE)
    }

    /// The same of one that waits so long for an answer.
    fn join_for(&self, number: u128, fold: CompactionThresholds, patience: Duration) -> (LeaseId, EtcdStore) {
        let grant = || self.runtime.block_on(self.gateway.grant_lease(Duration::from_secs(600))).ok();
        let lease = wait_for("a lease", grant);
        let (node, url) = (NodeId::new(Uuid::from_u128(number)), format!("http://{number}"));
        let (version, refuses) = ("1".to_owned(), BTreeSet::new());
        let member = Member { url: url.clone(), version, is_leaving: false, refuses };
        self.run(RegisterMember::new(&self.keys, node, &member, lease));
        let view: Arc<View> = Arc::new(self.run(ReadView::new(self.keys.clone())));
        let seat = ClaimRequest { keys: self.keys.clone(), view, partition: Partition::FIRST, node, url };
        let options = EtcdOptions { patience, max_entry_bytes: 256 * 1024, fold };
        (lease, EtcdStore::new(self.gateway.clone(), self.runtime.handle().clone(), options, seat))
    }

    /// The lease of a node runs out.
    fn expire(&self, lease: LeaseId) {
        wait_for("the end of a lease", || {
            let ended = self.runtime.block_on(self.gateway.revoke_lease(lease)).map_err(|fault| fault.classify());
            matches!(ended, Ok(()) | Err(ErrorClass::Refused)).then_some(())
        });
    }
}

/// Claims the partition and reads it back.
pub(crate) fn load(store: &mut dyn Store, nonce: u128) -> (Claim, Records) {
    let nonce = LoadNonce::new(Uuid::from_u128(nonce));
    let loads = store.claim(nonce).unwrap().unwrap();
    let mut records = Records::new();
    let mut visit = |key: &[u8], value: &[u8]| -> Result<(), StoreError> {
        records.insert(key.to_owned(), value.to_owned());
        Ok(())
    };
    store.load(&mut visit).unwrap();
    (Claim { loads, nonce }, records)
}

pub(crate) fn batch(number: u64, changes: &[(&str, Option<&str>)]) -> Batch {
    let change = |(key, value): &(&str, Option<&str>)| Change {
        key: key.as_bytes().to_owned(),
        value: value.map(|value| value.as_bytes().to_owned()),
    };
    Batch { number, changes: changes.iter().map(change).collect(), rewritten_since: None }
}

pub(crate) fn records(expected: &[(&str, &str)]) -> Records {
    expected.iter().map(|(key, value)| (key.as_bytes().to_owned(), value.as_bytes().to_owned())).collect()
}

#[test]
fn who_takes_a_partition_finds_all_that_was_acknowledged_and_the_one_before_writes_nothing_more() {
    let etcd = Etcd::start(1);
    let cluster = Cluster::of(&etcd.endpoints());
    let (lease, mut first) = cluster.join(1, FOLD_LATE);
    let (of_first, empty) = load(&mut first, 1);
    assert_eq!(empty, Records::new());
    first.write(of_first, batch(1, &[("\x02a", Some("1")), ("\x05a\0", Some("1"))])).unwrap();
    first.confirm(of_first).unwrap();

    let (_, mut early) = cluster.join(2, FOLD_LATE);
    let refused = early.claim(LoadNonce::new(Uuid::from_u128(2))).unwrap_err();
    assert_eq!(refused.to_string(), "claim was rejected: the cluster changed concurrently", "its holder lives");
    cluster.expire(lease);
    let (lease, mut second) = cluster.join(3, FOLD_LATE);
    let (of_second, found) = load(&mut second, 3);
    assert_eq!(found, records(&[("\x02a", "1"), ("\x05a\0", "1")]));
    assert!(of_second.loads > of_first.loads);

    let late = first.write(of_first, batch(2, &[("\x02a", Some("late"))])).unwrap_err();
    assert_eq!(late.kind(), ErrorKind::LostOwnership, "{late}");
    assert_eq!(first.confirm(of_first).unwrap_err().kind(), ErrorKind::LostOwnership);
    second.write(of_second, batch(2, &[("\x02a", Some("2"))])).unwrap();
    cluster.expire(lease);
    let (_, mut third) = cluster.join(4, FOLD_LATE);
    assert_eq!(load(&mut third, 4).1, records(&[("\x02a", "2"), ("\x05a\0", "1")]));
}

#[test]
fn a_write_whose_answer_is_lost_is_written_once() {
    let etcd = Etcd::start(1);
    let cutter = Cutter::start(etcd.address(0));
    let cluster = Cluster::of(&format!("http://{},{}", cutter.address(), etcd.endpoints()));
    let (lease, mut store) = cluster.join(1, FOLD_LATE);
    let (claim, _) = load(&mut store, 1);
    cutter.cut_after(Side::Server, 1);
    store.write(claim, batch(1, &[("\x02a", Some("1"))])).unwrap();
    assert!(cutter.has_cut());
    store.write(claim, batch(2, &[("\x02b", Some("2"))])).unwrap();
    // The first entry is the claim's.
    assert_eq!(etcd.ctl(&["get", "r/log/", "--prefix", "--keys-only"]).split_whitespace().count(), 3);
    cluster.expire(lease);
    let (_, mut next) = cluster.join(2, FOLD_LATE);
    assert_eq!(load(&mut next, 2).1, records(&[("\x02a", "1"), ("\x02b", "2")]));
}

#[test]
fn the_log_is_folded_while_it_is_written_and_nothing_is_lost_by_it() {
    let etcd = Etcd::start(1);
    let cluster = Cluster::of(&etcd.endpoints());
    let often = CompactionThresholds { bytes: 1 << 20, entries: 10 };
    let (lease, mut store) = cluster.join(1, often);
    let (claim, _) = load(&mut store, 1);
    let mut expected = Records::new();
    for number in 1..=300_u64 {
        let (client, payload) = (format!("\x02c{}", number % 7), format!("\x07c{}\0", number % 40));
        let value = number.to_string();
        let payload_value = (number % 3 > 0).then_some(value.as_str());
        store
            .write(claim, batch(number, &[(client.as_str(), Some(value.as_str())), (payload.as_str(), payload_value)]))
            .unwrap();
        expected.insert(client.into_bytes(), value.clone().into_bytes());
        match payload_value {
            Some(value) => expected.insert(payload.into_bytes(), value.as_bytes().to_owned()),
            None => expected.remove(payload.as_bytes()),
        };
    }
    let entries = etcd.ctl(&["get", "r/log/", "--prefix", "--keys-only"]).split_whitespace().count();
    assert!(entries <= 41, "writes wait for a fold at four times its beginning: {entries}");
    drop(store);
    cluster.expire(lease);
    let (_, mut next) = cluster.join(2, often);
    assert_eq!(load(&mut next, 2).1, expected);
}

/// The five steps of KAFKA-21349, with etcd's members in the place of brokers: a decision reaches its leader and not all others,
/// and who takes over next may see it or not. What that one has told must stand when it is gone as well.
fn what_the_second_owner_told_stands(followers_cut: usize) {
    let mut etcd = Etcd::start(3);
    let leader = wait_for("a leader", || etcd.leader());
    // It is asked first.
    let cluster = Cluster::of(&format!("http://{},{}", etcd.address(leader), etcd.endpoints()));
    let soon = Duration::from_millis(300);
    let (lease, mut first) = cluster.join_for(1, FOLD_LATE, soon);
    let (claim, _) = load(&mut first, 1);
    first.write(claim, batch(1, &[("\x05a\0", Some("open"))])).unwrap();

    // 1. The decision is on the leader's disk, and on that of one other or of none. Then the leader dies, and its writer.
    let followers: Vec<_> = (0..3).filter(|member| *member != leader).collect();
    followers[..followers_cut].iter().for_each(|member| etcd.pause(*member));
    let written = first.write(claim, batch(2, &[("\x05a\0", None), ("\x02a", Some("committed"))]));
    assert_eq!(written.is_ok(), followers_cut == 1, "a majority has it, or not");
    etcd.kill(leader);
    followers[..followers_cut].iter().for_each(|member| etcd.resume(*member));
    drop(first);

    // 2. Another one loads, and acts on what it finds.
    cluster.expire(lease);
    let (lease, mut second) = cluster.join(2, FOLD_LATE);
    let (claim, found) = load(&mut second, 2);
    let is_committed = found == records(&[("\x02a", "committed")]);
    assert!(is_committed || found == records(&[("\x05a\0", "open")]), "all of the decision or nothing: {found:?}");
    assert!(is_committed || written.is_err(), "it was acknowledged");
    let told = if is_committed { "committed" } else { "aborted" };
    second.write(claim, batch(3 - u64::from(!is_committed), &[("\x05a\0", None), ("\x02a", Some(told))])).unwrap();

    // 3. The old leader is back with what it had on its disk; the new one dies, and the second owner.
    etcd.start_again(leader);
    let next = wait_for("another leader", || etcd.leader());
    etcd.kill(next);
    drop(second);

    // 4. and 5. The third one finds what the second one told, and nothing else.
    cluster.expire(lease);
    let (_, mut third) = cluster.join(3, FOLD_LATE);
    assert_eq!(load(&mut third, 3).1, records(&[("\x02a", told)]));
}

#[test]
fn kafka_21349_a_decision_that_no_other_member_has_got() {
    what_the_second_owner_told_stands(2);
}

#[test]
fn kafka_21349_a_decision_that_one_other_member_has_got() {
    what_the_second_owner_told_stands(1);
}
