//! Confirms that this coordinator process, or *node*, still owns a partition, before it responds from memory.
//!
//! Another node can take the partition by replacing its claim without this node knowing, and this node's state is then
//! stale. The owner therefore computes its responses, holds them back, and compares the claim in etcd with its own. A
//! replaced claim never returns, so a match proves that the node was still the owner when it computed them.

use super::FencingToken;
use crate::{
    etcd::{Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress, WriteApplied},
};

/// Reads the partition's claim linearizably. One read covers all responses that were computed before it was sent.
///
/// A successful append to the partition's log can replace this read, because it is conditional on the claim. It too
/// covers only the responses computed before it was sent: the partition may change owner between etcd applying the
/// append and this node learning of that.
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

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<()>, MachineError> {
        let stored_claim = response.value(0);
        if self.0.is_same_claim(stored_claim) {
            Ok(Progress::Done(()))
        } else {
            // This node was fenced. The error also reports whether a write was applied, and this check has none.
            Err(self.0.fenced_error(stored_claim, WriteApplied::No))
        }
    }
}
