//! A node says that it lives, and what of itself.

use bytes::Bytes;

use crate::{
    etcd::{LeaseId, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    schema::{Keys, Member, NodeId, Record},
};

/// Makes a node a member, or changes what it says of itself. It is one for as long as the lease lives; without the lease
/// this is refused.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RegisterMember {
    key: Bytes,
    value: Bytes,
    lease: LeaseId,
}

impl RegisterMember {
    /// Says this of a node.
    pub fn new(keys: &Keys, node: NodeId, member: &Member, lease: LeaseId) -> Self {
        Self { key: keys.member(node), value: member.encode(), lease }
    }
}

impl Machine for RegisterMember {
    type Done = ();

    fn command(&self) -> Txn {
        let put = Op::Put { key: self.key.clone(), value: self.value.clone(), lease: Some(self.lease) };
        Txn { then: vec![put], ..Txn::default() }
    }

    fn answer(&mut self, _: TxnResponse) -> Result<Progress<()>, MachineError> {
        Ok(Progress::Done(()))
    }
}
