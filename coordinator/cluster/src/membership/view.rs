//! One look at the cluster: what it is, which nodes live, who owns what. Every node looks every tenth of a lease's time.

use std::collections::BTreeMap;

use crate::{
    etcd::{Op, Revision, Txn, TxnResponse},
    limits::MAX_MEMBERS,
    machine::{Machine, MachineError, Progress},
    partition::Partition,
    schema::{Claim, CorruptRecord, Keys, Member, Meta, NodeId, Record, Stored},
};

/// The cluster as it was at one revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct View {
    /// When.
    pub revision: Revision,
    /// What it is.
    pub meta: Stored<Meta>,
    /// The nodes that live, by id.
    pub members: BTreeMap<NodeId, Member>,
    /// The claims; a partition without one was never owned.
    pub claims: BTreeMap<Partition, Stored<Claim>>,
}

/// Looks at the cluster, in one transaction. The cluster must have been made, see [`Founding`](super::Founding).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ReadView(Keys);

impl ReadView {
    /// A look at the cluster that lies there.
    pub const fn new(keys: Keys) -> Self {
        Self(keys)
    }
}

impl Machine for ReadView {
    type Done = View;

    fn command(&self) -> Txn {
        let members = Op::Range { keys: self.0.members(), limit: MAX_MEMBERS, at: None };
        let claims = Op::Range { keys: self.0.claims(), limit: 0, at: None };
        Txn { then: vec![Op::get(self.0.meta()), members, claims], ..Txn::default() }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<View>, MachineError> {
        let keys = &self.0;
        let meta = answer.value(0).ok_or(MachineError::Restored("the store's metadata key is missing"))?;
        let meta = Meta::see(&keys.meta(), meta)?;
        if answer.has_more(1) {
            return Err(CorruptRecord::at_key(&keys.members().from, format!("more than {MAX_MEMBERS} nodes")).into());
        }
        let mut members = BTreeMap::new();
        for (key, value) in answer.key_values(1) {
            let node = keys.parse_member(key).ok_or_else(|| CorruptRecord::at_key(key, "invalid coordinator ID"))?;
            members.insert(node, Member::decode(key, value)?);
        }
        let mut claims = BTreeMap::new();
        for (key, value) in answer.key_values(2) {
            let partition = keys.parse_claim(key).and_then(|number| meta.record.partitions.get(number));
            let partition = partition.ok_or_else(|| CorruptRecord::at_key(key, "invalid partition number"))?;
            claims.insert(partition, Claim::see(key, value)?);
        }
        Ok(Progress::Done(View { revision: answer.revision, meta, members, claims }))
    }
}
