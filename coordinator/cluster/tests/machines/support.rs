//! Helpers that build a cluster in an in-memory model of etcd. `etcd.run` runs one operation, such as an append, to
//! completion.
//!
//! A *node* is a coordinator process. It takes a partition by writing a *claim*, the etcd value that names the owner. A
//! *nonce* makes each claim unique. The tests give nodes and nonces as small numbers, and a node's number is also the
//! id of its etcd lease.

use std::collections::BTreeSet;

use ratified_cluster::{
    etcd::LeaseId,
    log::{LoadPartition, Log},
    machine::MachineError,
    membership::{BootstrapCluster, ReadView, RegisterMember, View},
    ownership::{ClaimPartition, ClaimResult, FencingToken},
    partition::{Partition, Partitions},
    schema::{Batch, Change, ClusterState, Keys, Layout, Member, Meta, NodeId, Placement},
};
use ratified_etcd_model::Etcd;
use ratified_protocol::LoadNonce;
use uuid::Uuid;

/// Returns the etcd keys of the test cluster, whose prefix is `r`.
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

/// Returns the registration of a node that accepts every partition.
pub(crate) fn member(number: u128) -> Member {
    Member { url: format!("http://{number}"), version: "1".to_owned(), is_leaving: false, declined: BTreeSet::new() }
}

/// Returns an etcd that holds a new cluster with this many partitions, and no members.
pub(crate) fn bootstrapped_etcd(partitions: u16) -> Etcd {
    let mut etcd = Etcd::default();
    let partitions = Partitions::new(partitions).unwrap();
    let meta = Meta { cluster_id: Uuid::from_u128(9), partitions, state: ClusterState::Ready };
    etcd.run(BootstrapCluster::new(keys(), meta)).unwrap();
    etcd
}

/// Registers a node as a member, or replaces its member record.
pub(crate) fn join(etcd: &mut Etcd, number: u128, member: &Member) {
    let lease = LeaseId(number as i64);
    etcd.grant_lease(lease);
    etcd.run(RegisterMember::new(&keys(), node(number), member, lease)).unwrap();
}

/// Expires a node's lease, which ends its membership.
pub(crate) fn expire_lease(etcd: &mut Etcd, number: u128) {
    etcd.expire_lease(LeaseId(number as i64));
}

/// Reads a snapshot of the cluster: its metadata, its live nodes and the claims.
pub(crate) fn read_view(etcd: &mut Etcd) -> View {
    etcd.run(ReadView::new(keys())).unwrap()
}

/// Returns the operation with which a node claims a partition, based on `view`.
pub(crate) fn claim_machine(
    view: &View,
    partition_number: u16,
    node_number: u128,
    nonce_number: u128,
) -> ClaimPartition {
    let url = format!("http://{node_number}");
    ClaimPartition::new(keys(), view, partition(partition_number), node(node_number), url, nonce(nonce_number))
}

/// Makes a node the owner of a free partition, and returns its fencing token.
pub(crate) fn claim(etcd: &mut Etcd, partition_number: u16, node_number: u128, nonce_number: u128) -> FencingToken {
    let view = read_view(etcd);
    match etcd.run(claim_machine(&view, partition_number, node_number, nonce_number)).unwrap() {
        ClaimResult::Claimed(token) => *token,
        ClaimResult::Failed => panic!("node {node_number} failed to claim partition {partition_number}"),
    }
}

/// The tests' key scheme for *records*, the keys and values of the coordinator's state. A record's key determines which
/// client (a named writer) it belongs to, and how log compaction stores it:
///
/// - `p<client>/...` belongs to a client, and has its own etcd key after compaction.
/// - `c<client>/...` belongs to a client, and is compacted into its *cell*: one etcd value that holds many records.
/// - Any other key, such as `m...`, belongs to no client.
pub(crate) const LAYOUT: Layout = Layout(|key| {
    let name_len = |key: &[u8]| key.iter().position(|byte| *byte == b'/').unwrap_or(key.len());
    match key.split_first() {
        Some((b'p', rest)) => Placement::Client(&rest[..name_len(rest)]),
        Some((b'c', rest)) => Placement::Cell(&rest[..name_len(rest)]),
        _ => Placement::Partition,
    }
});

/// Builds a batch: a numbered set of changes that is appended to a partition's log atomically. The change `key=value`
/// writes a record, and `key` alone deletes it.
pub(crate) fn batch(number: u64, changes: &[&str]) -> Batch {
    let parse = |change: &&str| match change.split_once('=') {
        Some((key, value)) => Change { key: key.to_owned().into(), value: Some(value.to_owned().into()) },
        None => Change { key: (*change).to_owned().into(), value: None },
    };
    Batch { number, changes: changes.iter().map(parse).collect() }
}

/// Loads a partition. Returns its log, and its records as `key=value`.
pub(crate) fn load(etcd: &mut Etcd, token: &FencingToken) -> Result<(Log, Vec<String>), MachineError> {
    let partitions = read_view(etcd).meta.record.partitions;
    let loaded = etcd.run(LoadPartition::new(token.clone(), partitions, LAYOUT))?;
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let records = loaded.records.iter().map(|(key, value)| format!("{}={}", text(key), text(value)));
    Ok((loaded.log, records.collect()))
}

/// Appends a batch to the partition's log in etcd, in entries of at most 4096 bytes, and updates `log`.
pub(crate) fn append(etcd: &mut Etcd, token: &FencingToken, log: &mut Log, batch: Batch) {
    let appended = etcd.run(log.append(token.clone(), batch, 4096).unwrap()).unwrap();
    log.finish_append(appended);
}

/// Runs a whole compaction, which copies each record's latest value out of the log and truncates the log.
pub(crate) fn compact(etcd: &mut Etcd, token: &FencingToken, log: &mut Log) {
    let finished = etcd.run(log.start_compaction(token.clone()).unwrap()).unwrap();
    log.finish_compaction(finished);
}

/// Creates a cluster with one partition, which node 1 owns. Returns etcd, the owner's token and its log.
///
/// The log has only the entry that the first claim writes, which contains no changes.
pub(crate) fn owned_partition() -> (Etcd, FencingToken, Log) {
    let mut etcd = bootstrapped_etcd(1);
    join(&mut etcd, 1, &member(1));
    let token = claim(&mut etcd, 0, 1, 10);
    let (log, records) = load(&mut etcd, &token).unwrap();
    assert_eq!(records, Vec::<String>::new());
    (etcd, token, log)
}

/// Expires the leases of all members, then lets a new node claim partition 0. Returns the new owner's token.
pub(crate) fn take_over(etcd: &mut Etcd, node_number: u128) -> FencingToken {
    for (node, _) in read_view(etcd).members {
        // Convert the node's id back to its number, which is the id of its lease.
        etcd.expire_lease(LeaseId(u128::from_be_bytes(*node.as_bytes()) as i64));
    }
    join(etcd, node_number, &member(node_number));
    // The last argument is a nonce that differs for each node.
    claim(etcd, 0, node_number, node_number * 100)
}
