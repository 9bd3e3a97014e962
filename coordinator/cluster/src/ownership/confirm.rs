//! Proof of ownership: what was stepped before it began may be told as the present.

use super::FencingToken;
use crate::{
    etcd::{Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress, WriteApplied},
};

/// One linearizable read of the claim, for all who wait. An append is a proof as well, if it began after what is to be
/// told was stepped: one that was under way may have been carried out before.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ConfirmOwnership(FencingToken);

impl ConfirmOwnership {
    /// A proof for this owner.
    pub const fn new(hold: FencingToken) -> Self {
        Self(hold)
    }
}

impl Machine for ConfirmOwnership {
    type Done = ();

    fn command(&self) -> Txn {
        Txn { then: vec![Op::get(self.0.claim_key())], ..Txn::default() }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<()>, MachineError> {
        let found = answer.value(0);
        if self.0.is_same_claim(found) {
            Ok(Progress::Done(()))
        } else {
            Err(self.0.fenced_error(found, WriteApplied::No))
        }
    }
}
