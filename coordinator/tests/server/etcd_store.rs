//! The etcd store against a real etcd: the next owner of a partition finds every acknowledged write, and the previous
//! owner is fenced.
//!
//! A partition is a set of clients with its own log. A node may claim it only after the owner's lease has ended. In
//! these tests' keys, the first byte is the record type: 2 is a client, 5 an unfinished transaction and 7 a payload.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use ratified_cluster::{
    compaction::CompactionThresholds,
    etcd::{ErrorClass, LeaseId},
    machine::Machine,
    membership::{BootstrapCluster, ReadView, RegisterMember, View},
    partition::{Partition, Partitions},
    schema::{ClusterState, Keys, Member, Meta, NodeId},
};
use ratified_coordinator::spi::store::{
    Batch, Change, Claim, ErrorKind, Store, StoreError,
    etcd::{ClaimRequest, EtcdOptions, EtcdStore, Gateway, GatewayOptions, TlsFiles},
};
use ratified_protocol::LoadNonce;
use ratified_servers::{Cutter, Etcd, cutter::Side, process::wait_for};
use tokio::runtime::Runtime;
use uuid::Uuid;

const TIMEOUT: Duration = Duration::from_secs(60);
const RARE_COMPACTION: CompactionThresholds = CompactionThresholds { bytes: 1 << 20, entries: 1000 };

/// A cluster with one partition in etcd, and the runtime that its nodes use.
struct Cluster {
    runtime: Runtime,
    gateway: Arc<Gateway>,
    keys: Keys,
}

/// A store's records, by key.
pub(crate) type Records = BTreeMap<Vec<u8>, Vec<u8>>;

impl Cluster {
    fn bootstrap(endpoints: &str) -> Self {
        let gateway = Gateway::new(GatewayOptions {
            endpoints: endpoints.split(',').map(|endpoint| endpoint.parse().unwrap()).collect(),
            request_timeout: Duration::from_secs(1),
            login: None,
            tls: TlsFiles::default(),
        });
        let runtime = Runtime::new().unwrap();
        let cluster = Self { runtime, gateway: Arc::new(gateway.unwrap()), keys: "r".parse().unwrap() };
        let cluster_id = Uuid::from_u128(9);
        let partitions = Partitions::ONE;
        let wanted = Meta { cluster_id, partitions, state: ClusterState::Ready };
        cluster.run(BootstrapCluster::new(cluster.keys.clone(), wanted));
        cluster
    }

    /// Runs a sequence of etcd transactions to completion.
    fn run<M: Machine>(&self, machine: M) -> M::Done {
        self.runtime.block_on(self.gateway.drive(machine, TIMEOUT)).unwrap()
    }

    /// Registers node `number`, and returns its lease and its store. The partition is not claimed yet.
    fn join(&self, number: u128, compaction: CompactionThresholds) -> (LeaseId, EtcdStore) {
        self.join_with_timeout(number, compaction, TIMEOUT)
    }

    /// Like [`Self::join`], with a timeout for the store's requests.
    fn join_with_timeout(
        &self,
        number: u128,
        compaction: CompactionThresholds,
        timeout: Duration,
    ) -> (LeaseId, EtcdStore) {
        let grant = || self.runtime.block_on(self.gateway.grant_lease(Duration::from_secs(600))).ok();
        let lease = wait_for("a lease", grant);
        let node = NodeId::new(Uuid::from_u128(number));
        let url = format!("http://{number}");
        let member = Member { url: url.clone(), version: "1".to_owned(), is_leaving: false, declined: BTreeSet::new() };
        self.run(RegisterMember::new(&self.keys, node, &member, lease));
        let view: Arc<View> = Arc::new(self.run(ReadView::new(self.keys.clone())));
        let claim_request = ClaimRequest { keys: self.keys.clone(), view, partition: Partition::FIRST, node, url };
        let options = EtcdOptions { timeout, max_entry_bytes: 256 * 1024, compaction };
        (lease, EtcdStore::new(self.gateway.clone(), self.runtime.handle().clone(), options, claim_request))
    }

    /// Revokes a node's lease, as if it had expired.
    fn expire(&self, lease: LeaseId) {
        wait_for("the end of a lease", || {
            let result = self.runtime.block_on(self.gateway.revoke_lease(lease)).map_err(|error| error.classify());
            // etcd rejects the request if an earlier attempt has already revoked the lease.
            matches!(result, Ok(()) | Err(ErrorClass::Rejected)).then_some(())
        });
    }
}

/// Claims the store and loads it. Returns the claim, which is the fencing token for writes, and the records.
pub(crate) fn load(store: &mut dyn Store, nonce: u128) -> (Claim, Records) {
    let nonce = LoadNonce::new(Uuid::from_u128(nonce));
    let load_count = store.claim(nonce).unwrap().unwrap();
    let mut records = Records::new();
    let mut visit = |key: &[u8], value: &[u8]| -> Result<(), StoreError> {
        records.insert(key.to_owned(), value.to_owned());
        Ok(())
    };
    store.load(&mut visit).unwrap();
    (Claim { load_count, nonce }, records)
}

/// Builds a batch from keys and values. A value of `None` deletes the key.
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
fn new_owner_finds_acknowledged_writes_and_fences_the_previous_owner() {
    let etcd = Etcd::start(1);
    let cluster = Cluster::bootstrap(&etcd.endpoints());
    let (lease, mut first) = cluster.join(1, RARE_COMPACTION);
    let (first_claim, empty) = load(&mut first, 1);
    assert_eq!(empty, Records::new());
    first.write(first_claim, batch(1, &[("\x02a", Some("1")), ("\x05a\0", Some("1"))])).unwrap();
    first.confirm(first_claim).unwrap();

    let (_, mut early) = cluster.join(2, RARE_COMPACTION);
    let error = early.claim(LoadNonce::new(Uuid::from_u128(2))).unwrap_err();
    assert_eq!(
        error.to_string(),
        "claim was rejected: the cluster changed concurrently",
        "the owner's lease is still valid"
    );
    cluster.expire(lease);
    let (lease, mut second) = cluster.join(3, RARE_COMPACTION);
    let (second_claim, found) = load(&mut second, 3);
    assert_eq!(found, records(&[("\x02a", "1"), ("\x05a\0", "1")]));
    assert!(second_claim.load_count > first_claim.load_count);

    let late = first.write(first_claim, batch(2, &[("\x02a", Some("late"))])).unwrap_err();
    assert_eq!(late.kind(), ErrorKind::LostOwnership, "{late}");
    assert_eq!(first.confirm(first_claim).unwrap_err().kind(), ErrorKind::LostOwnership);
    second.write(second_claim, batch(2, &[("\x02a", Some("2"))])).unwrap();
    cluster.expire(lease);
    let (_, mut third) = cluster.join(4, RARE_COMPACTION);
    assert_eq!(load(&mut third, 4).1, records(&[("\x02a", "2"), ("\x05a\0", "1")]));
}

#[test]
fn write_whose_response_is_lost_is_applied_once() {
    let etcd = Etcd::start(1);
    let cutter = Cutter::start(etcd.address(0));
    let cluster = Cluster::bootstrap(&format!("http://{},{}", cutter.address(), etcd.endpoints()));
    let (lease, mut store) = cluster.join(1, RARE_COMPACTION);
    let (claim, _) = load(&mut store, 1);
    cutter.cut_after(Side::Server, 1);
    store.write(claim, batch(1, &[("\x02a", Some("1"))])).unwrap();
    assert!(cutter.has_cut());
    store.write(claim, batch(2, &[("\x02b", Some("2"))])).unwrap();
    // The log has one entry for the claim, and one for each batch.
    assert_eq!(etcd.ctl(&["get", "r/log/", "--prefix", "--keys-only"]).split_whitespace().count(), 3);
    cluster.expire(lease);
    let (_, mut next) = cluster.join(2, RARE_COMPACTION);
    assert_eq!(load(&mut next, 2).1, records(&[("\x02a", "1"), ("\x02b", "2")]));
}

#[test]
fn compaction_during_writes_bounds_the_log_and_loses_nothing() {
    let etcd = Etcd::start(1);
    let cluster = Cluster::bootstrap(&etcd.endpoints());
    let frequent_compaction = CompactionThresholds { bytes: 1 << 20, entries: 10 };
    let (lease, mut store) = cluster.join(1, frequent_compaction);
    let (claim, _) = load(&mut store, 1);
    let mut expected = Records::new();
    for number in 1..=300_u64 {
        let client = format!("\x02c{}", number % 7);
        let payload = format!("\x07c{}\0", number % 40);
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
    assert!(entries <= 41, "writes must wait at four times the compaction threshold: {entries}");
    drop(store);
    cluster.expire(lease);
    let (_, mut next) = cluster.join(2, frequent_compaction);
    assert_eq!(load(&mut next, 2).1, expected);
}

/// Replays KAFKA-21349, with etcd members in place of brokers. A commit reaches the leader but not every follower, so
/// the next owner may or may not see it. The outcome that this owner reports must survive its own failure.
fn assert_second_owners_outcome_is_final(paused_followers: usize) {
    let mut etcd = Etcd::start(3);
    let leader = wait_for("a leader", || etcd.leader());
    // List the leader first, so that requests go to it.
    let cluster = Cluster::bootstrap(&format!("http://{},{}", etcd.address(leader), etcd.endpoints()));
    let short_timeout = Duration::from_millis(300);
    let (lease, mut first) = cluster.join_with_timeout(1, RARE_COMPACTION, short_timeout);
    let (claim, _) = load(&mut first, 1);
    first.write(claim, batch(1, &[("\x05a\0", Some("open"))])).unwrap();

    // 1. The commit reaches the leader and at most one follower. Then the leader and the first owner die.
    let followers: Vec<_> = (0..3).filter(|member| *member != leader).collect();
    for member in &followers[..paused_followers] {
        etcd.pause(*member);
    }
    let written = first.write(claim, batch(2, &[("\x05a\0", None), ("\x02a", Some("committed"))]));
    assert_eq!(written.is_ok(), paused_followers == 1, "the write must succeed exactly if it reaches a majority");
    etcd.kill(leader);
    for member in &followers[..paused_followers] {
        etcd.resume(*member);
    }
    drop(first);

    // 2. A second owner loads the partition. It aborts the transaction unless it finds the commit.
    cluster.expire(lease);
    let (lease, mut second) = cluster.join(2, RARE_COMPACTION);
    let (claim, found) = load(&mut second, 2);
    let is_committed = found == records(&[("\x02a", "committed")]);
    assert!(is_committed || found == records(&[("\x05a\0", "open")]), "the batch must be atomic: {found:?}");
    assert!(is_committed || written.is_err(), "an acknowledged commit was lost");
    let outcome = if is_committed { "committed" } else { "aborted" };
    let next_batch = if is_committed { 3 } else { 2 };
    second.write(claim, batch(next_batch, &[("\x05a\0", None), ("\x02a", Some(outcome))])).unwrap();

    // 3. The old leader returns with its log. Then the current leader and the second owner die.
    etcd.start_again(leader);
    let new_leader = wait_for("another leader", || etcd.leader());
    etcd.kill(new_leader);
    drop(second);

    // 4. A third owner must find exactly the outcome that the second owner wrote.
    cluster.expire(lease);
    let (_, mut third) = cluster.join(3, RARE_COMPACTION);
    assert_eq!(load(&mut third, 3).1, records(&[("\x02a", outcome)]));
}

#[test]
fn kafka_21349_commit_that_reached_no_follower() {
    assert_second_owners_outcome_is_final(2);
}

#[test]
fn kafka_21349_commit_that_reached_one_follower() {
    assert_second_owners_outcome_is_final(1);
}
