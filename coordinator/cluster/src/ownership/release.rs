//! Giving a partition up: others may take it at once, not only when the lease has run out.

use bytes::Bytes;
use ratified_protocol::LoadNonce;

use super::Hold;
use crate::{
    etcd::{Answer, Op, Txn},
    machine::{Machine, Progress, Stop},
    partition::Partition,
    schema::{Claim, Keys, Record, Seen, Tenure},
};

/// Frees a partition, if the claim is still ours. Nothing may be written to it any more by then: the last batch, with the
/// uptime, has landed, or whether it has is not asked any more.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Releasing {
    token: Hold,
    free: Bytes,
}

impl Releasing {
    /// Frees this one. The nonce must have been drawn at random for it.
    pub fn new(hold: Hold, nonce: LoadNonce) -> Self {
        let free = Claim { tenure: Tenure::Free, nonce, ..hold.claim().clone() };
        Self { token: hold, free: free.encode() }
    }

    /// Frees what a node holds by a claim that it knows only from a view: see [`super::Act::Release`].
    pub fn seen(keys: Keys, partition: Partition, claim: Seen<Claim>, nonce: LoadNonce) -> Self {
        Self::new(Hold::new(keys, partition, claim), nonce)
    }
}

impl Machine for Releasing {
    type Done = ();

    fn command(&self) -> Txn {
        let key = self.token.claim_key();
        Txn {
            compares: vec![self.token.claim_compare()],
            then: vec![Op::put(key.clone(), self.free.clone())],
            otherwise: vec![Op::get(key)],
        }
    }

    fn answer(&mut self, _: Answer) -> Result<Progress<()>, Stop> {
        // Ours no more, by whatever it was.
        Ok(Progress::Done(()))
    }
}
