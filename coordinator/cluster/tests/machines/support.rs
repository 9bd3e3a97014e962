//! A cluster in a model of etcd.

use std::collections::BTreeSet;

use ratified_cluster::{
    Keys, Log, NodeId, Partition, Partitions, View,
    etcd::LeaseId,
    log::LoadPartition,
    machine::MachineError,
    membership::{BootstrapCluster, ReadView, RegisterMember},
    ownership::{ClaimPartition, ClaimResult, FencingToken},
    schema::{Batch, Change, ClusterState, Layout, Member, Meta, Placement},
};
use ratified_etcd_model::Etcd;
use ratified_protocol::LoadNonce;
use uuid::Uuid;

pub(crate) fn keys() -> Keys {
    "r".parse().unwrap()
}

pub(crate) fn node(number: u128) -> NodeId {
    NodeId::new(Uuid::from_u128(number))
}

pub(crate) fn nonce(number: u128) -> LoadNonce {
    LoadNonce::new(Uuid::from_u128(number))
}

pub(crate) fn partition(number: u16) -> Partition {
    Partitions::new(64).unwrap().get(number).unwrap()
}

pub(crate) fn member(number: u128) -> Member {
    let (url, version) = (format!("http://{number}"), "1".to_owned());
    Member { url, version, is_leaving: false, refuses: BTreeSet::new() }
}

/// An etcd with a cluster of so many partitions.
pub(crate) fn bootstrapped_etcd(partitions: u16) -> Etcd {
    let mut etcd = Etcd::default();
    let partitions = Partitions::new(partitions).unwrap();
    let meta = Meta { cluster_id: Uuid::from_u128(9), partitions, state: ClusterState::Ready };
    etcd.run(BootstrapCluster::new(keys(), meta)).unwrap();
    etcd
}

/// A node comes, or says something else of itself.
pub(crate) fn join(etcd: &mut Etcd, number: u128, member: &Member) {
    let lease = LeaseId(number as i64);
    etcd.grant_lease(lease);
    etcd.run(RegisterMember::new(&keys(), node(number), member, lease)).unwrap();
}

/// The lease of a node runs out.
pub(crate) fn expire_lease(etcd: &mut Etcd, number: u128) {
    etcd.expire_lease(LeaseId(number as i64));
}

pub(crate) fn read_view(etcd: &mut Etcd) -> View {
    etcd.run(ReadView::new(keys())).unwrap()
}

pub(crate) fn claim_machine(view: &View, of: u16, by: u128, drawn: u128) -> ClaimPartition {
    ClaimPartition::new(keys(), view, partition(of), node(by), format!("http://{by}"), nonce(drawn))
}

/// A node takes a partition that is free.
pub(crate) fn claim(etcd: &mut Etcd, of: u16, by: u128, drawn: u128) -> FencingToken {
    let view = read_view(etcd);
    match etcd.run(claim_machine(&view, of, by, drawn)).unwrap() {
        ClaimResult::Ours(hold) => *hold,
        ClaimResult::Missed => panic!("{by} did not get {of}"),
    }
}

/// Of the tests: `m...` is the partition's, `p<client>/...` the client's, `c<client>/...` in its cell.
pub(crate) const LAYOUT: Layout = Layout(|key| {
    let name = |key: &[u8]| key.iter().position(|b| *b == b'/').unwrap_or(key.len());
    match key.split_first() {
        Some((b'p', rest)) => Placement::Client(&rest[..name(rest)]),
        Some((b'c', rest)) => Placement::Cell(&rest[..name(rest)]),
        _ => Placement::Partition,
    }
});

/// A batch of changes, each `key=value` or `key` alone, which removes it.
pub(crate) fn batch(number: u64, changes: &[&str]) -> Batch {
    let change = |change: &&str| match change.split_once('=') {
        Some((key, value)) => Change { key: key.to_owned().into(), value: Some(value.to_owned().into()) },
        None => Change { key: (*change).to_owned().into(), value: None },
    };
    Batch { number, changes: changes.iter().map(change).collect() }
}

/// Reads a partition back as it is, and its records as `key=value`.
pub(crate) fn load(etcd: &mut Etcd, hold: &FencingToken) -> Result<(Log, Vec<String>), MachineError> {
    let partitions = read_view(etcd).meta.record.partitions;
    let loaded = etcd.run(LoadPartition::new(hold.clone(), partitions, LAYOUT))?;
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let records = loaded.records.iter().map(|(key, value)| format!("{}={}", text(key), text(value)));
    Ok((loaded.log, records.collect()))
}

/// Appends a batch.
pub(crate) fn append(etcd: &mut Etcd, hold: &FencingToken, log: &mut Log, batch: Batch) {
    let appended = etcd.run(log.append(hold.clone(), batch, 4096).unwrap()).unwrap();
    log.finish_append(appended);
}

/// Folds what there is.
pub(crate) fn compact(etcd: &mut Etcd, hold: &FencingToken, log: &mut Log) {
    let folded = etcd.run(log.start_compaction(hold.clone()).unwrap()).unwrap();
    log.finish_compaction(folded);
}

/// A partition with an owner, and its empty log.
pub(crate) fn owned_partition() -> (Etcd, FencingToken, Log) {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let hold = claim(&mut etcd, 0, 1, 10);
    let (log, records) = load(&mut etcd, &hold).unwrap();
    assert_eq!(records, Vec::<String>::new());
    (etcd, hold, log)
}

/// Another node takes the partition over.
pub(crate) fn take_over(etcd: &mut Etcd, by: u128) -> FencingToken {
    for (node, _) in read_view(etcd).members {
        etcd.expire_lease(LeaseId(u128::from_be_bytes(*node.as_bytes()) as i64));
    }
    join(etcd, by, &member(by));
    claim(etcd, 0, by, by * 100)
}
