//! One look at the cluster: what it is, which nodes live, who owns what. Every node looks every tenth of a lease's time.

use std::collections::BTreeMap;

use crate::{
    etcd::{Answer, Op, Revision, Txn},
    limits::MAX_MEMBERS,
    machine::{Machine, Progress, Stop},
    partition::Partition,
    schema::{Claim, Damage, Keys, Member, Meta, NodeId, Record, Seen},
};

/// The cluster as it was at one revision.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct View {
    /// When.
    pub revision: Revision,
    /// What it is.
    pub meta: Seen<Meta>,
    /// The nodes that live, by id.
    pub members: BTreeMap<NodeId, Member>,
    /// The claims; a partition without one was never owned.
    pub claims: BTreeMap<Partition, Seen<Claim>>,
}

/// Looks at the cluster, in one transaction. The cluster must have been made, see [`Founding`](super::Founding).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Looking(Keys);

impl Looking {
    /// A look at the cluster that lies there.
    pub const fn new(keys: Keys) -> Self {
        Self(keys)
    }
}

impl Machine for Looking {
    type Done = View;

    fn command(&self) -> Txn {
        let members = Op::Range { keys: self.0.members(), limit: MAX_MEMBERS, at: None };
        let claims = Op::Range { keys: self.0.claims(), limit: 0, at: None };
        Txn { then: vec![Op::get(self.0.meta()), members, claims], ..Txn::default() }
    }

    fn answer(&mut self, answer: Answer) -> Result<Progress<View>, Stop> {
        let keys = &self.0;
        let meta = answer.value(0).ok_or(Stop::Restored("the store's metadata key is missing"))?;
        let meta = Meta::see(&keys.meta(), meta)?;
        if answer.has_more(1) {
            return Err(Damage::at_key(&keys.members().from, format!("more than {MAX_MEMBERS} nodes")).into());
        }
        let mut members = BTreeMap::new();
        for (key, value) in answer.found(1) {
            let node = keys.parse_member(key).ok_or_else(|| Damage::at_key(key, "invalid coordinator ID"))?;
            members.insert(node, Member::decode(key, value)?);
        }
        let mut claims = BTreeMap::new();
        for (key, value) in answer.found(2) {
            let partition = keys.parse_claim(key).and_then(|number| meta.record.partitions.get(number));
            let partition = partition.ok_or_else(|| Damage::at_key(key, "invalid partition number"))?;
            claims.insert(partition, Claim::see(key, value)?);
        }
        Ok(Progress::Done(View { revision: answer.revision, meta, members, claims }))
    }
}
