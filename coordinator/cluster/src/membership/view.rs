//! Reads a consistent snapshot of the cluster, called a *view*: its metadata, live nodes and partition owners.
//!
//! Each node polls a view about ten times per lease TTL, and uses it to assign partitions and to route requests.

use std::collections::BTreeMap;

use crate::{
    etcd::{Op, Revision, Txn, TxnResponse},
    limits::MAX_MEMBERS,
    machine::{Machine, MachineError, Progress},
    partition::Partition,
    schema::{Claim, CorruptRecord, Keys, Member, Meta, NodeId, Record, Stored},
};

// The indexes of the reads in the transaction.
const META_READ: usize = 0;
const MEMBERS_READ: usize = 1;
const CLAIMS_READ: usize = 2;

/// A snapshot of the cluster at one etcd revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct View {
    /// The revision of the snapshot.
    pub revision: Revision,
    /// The cluster's metadata.
    pub meta: Stored<Meta>,
    /// The live nodes, by id.
    pub members: BTreeMap<NodeId, Member>,
    /// Each partition's claim, which names its current or last owner. A partition without one was never owned.
    pub claims: BTreeMap<Partition, Stored<Claim>>,
}

/// Reads a [`View`] in one transaction. [`BootstrapCluster`](super::BootstrapCluster) must have created the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReadView(Keys);

impl ReadView {
    /// Creates a read of the cluster with these keys.
    pub const fn new(keys: Keys) -> Self {
        Self(keys)
    }
}

impl Machine for ReadView {
    type Done = View;

    fn command(&self) -> Txn {
        let members = Op::Range { keys: self.0.members(), limit: MAX_MEMBERS, at: None };
        // A limit of 0 means no limit, and `at: None` reads the current revision.
        let claims = Op::Range { keys: self.0.claims(), limit: 0, at: None };
        Txn { then: vec![Op::get(self.0.meta()), members, claims], ..Txn::default() }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<View>, MachineError> {
        let keys = &self.0;
        // No operation deletes the metadata, so a missing key means that etcd was restored from an older snapshot.
        let meta = response.value(META_READ).ok_or(MachineError::Restored("the store's metadata key is missing"))?;
        // `see` returns a `Stored`: the decoded value (`record`), and its bytes, which later transactions compare.
        let meta = Meta::see(&keys.meta(), meta)?;
        if response.has_more(MEMBERS_READ) {
            return Err(CorruptRecord::at_key(&keys.members().from, format!("more than {MAX_MEMBERS} nodes")).into());
        }
        let mut members = BTreeMap::new();
        for (key, value) in response.key_values(MEMBERS_READ) {
            let node = keys.parse_member(key).ok_or_else(|| CorruptRecord::at_key(key, "invalid coordinator ID"))?;
            members.insert(node, Member::decode(key, value)?);
        }
        let mut claims = BTreeMap::new();
        for (key, value) in response.key_values(CLAIMS_READ) {
            let partition = keys.parse_claim(key).and_then(|number| meta.record.partitions.get(number));
            let partition = partition.ok_or_else(|| CorruptRecord::at_key(key, "invalid partition number"))?;
            claims.insert(partition, Claim::see(key, value)?);
        }
        Ok(Progress::Done(View { revision: response.revision, meta, members, claims }))
    }
}
