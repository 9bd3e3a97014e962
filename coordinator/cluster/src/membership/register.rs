//! Registers a node as a member of the cluster, by writing its [`Member`] record under its etcd lease.
//!
//! The other nodes read the registrations to learn which nodes are alive.

use bytes::Bytes;

use crate::{
    etcd::{LeaseId, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    schema::{Keys, Member, NodeId, Record},
};

/// Creates or updates a node's registration.
///
/// The node stays a member until its lease expires. If the lease has already expired, etcd rejects the write.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RegisterMember {
    key: Bytes,
    value: Bytes,
    lease: LeaseId,
}

impl RegisterMember {
    /// Creates a registration of `node` that is attached to `lease`.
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

    fn handle_response(&mut self, _: TxnResponse) -> Result<Progress<()>, MachineError> {
        Ok(Progress::Done(()))
    }
}
