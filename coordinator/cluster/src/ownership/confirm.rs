//! Confirms that this node still owns a partition, before it responds from its in-memory state.
//!
//! A node can be fenced without knowing it, and its state is then stale. If its claim in etcd is unchanged, every
//! response that it computed before this check began was current, and may be sent.

use super::FencingToken;
use crate::{
    etcd::{Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress, WriteApplied},
};

/// Reads the partition's claim linearizably. One read covers all responses that are waiting.
///
/// A successful append proves ownership too, but only if it began after the response was computed. etcd may have
/// applied an append that was already in flight before that point.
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
