//! Confirms that this node still owns a partition, before it responds from its in-memory state.
//!
//! The partition's *claim* is the etcd value that names its owner, and the owner keeps a copy in its `FencingToken`.
//! Another node can replace the claim without this node knowing, and this node's state is then stale. If the claim in
//! etcd is unchanged, every response that this node computed before the check began was current, and may be sent.
//!
//! The operation is a state machine without I/O. `command` returns the next etcd transaction to send, and `answer`
//! handles etcd's response to it.

use super::FencingToken;
use crate::{
    etcd::{Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress, WriteApplied},
};

/// Reads the partition's claim linearizably. One read covers all responses that are waiting.
///
/// A successful append to the partition's log proves ownership too, because it is conditional on the claim. It covers
/// only the responses that were computed before the append was sent. For example, etcd applies an append, another node
/// then takes the partition, and this node computes a response before it learns of the append's success. That response
/// may be stale.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ConfirmOwnership(FencingToken);

impl ConfirmOwnership {
    /// Creates a check of the token's claim.
    pub const fn new(token: FencingToken) -> Self {
        Self(token)
    }
}

impl Machine for ConfirmOwnership {
    type Done = ();

    fn command(&self) -> Txn {
        Txn { then: vec![Op::get(self.0.claim_key())], ..Txn::default() }
    }

    fn answer(&mut self, response: TxnResponse) -> Result<Progress<()>, MachineError> {
        let stored_claim = response.value(0);
        if self.0.is_same_claim(stored_claim) {
            Ok(Progress::Done(()))
        } else {
            Err(self.0.fenced_error(stored_claim, WriteApplied::No))
        }
    }
}
