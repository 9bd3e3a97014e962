//! Deletes what an earlier migration left under the prefix, so that a store can be imported there.

use bytes::Bytes;

use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    membership::View,
    partition::Partition,
    schema::{Keys, Meta, Record, Stored},
};

/// Takes the place of a cluster that nobody serves: it becomes what is wanted, and nothing of it is left, neither claims nor
/// what partitions held. Whether it did: it does not if somebody else was there meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ResetCluster {
    keys: Keys,
    seen: Stored<Meta>,
    /// The claim of the first partition, which everybody takes first: without one nobody has written anything yet.
    first: Option<Bytes>,
    wanted: Stored<Meta>,
    is_taken: bool,
}

impl ResetCluster {
    /// Makes this of the cluster that was seen so.
    pub fn new(keys: Keys, view: &View, wanted: Meta) -> Self {
        let first = view.claims.get(&Partition::FIRST).map(|claim| claim.bytes.clone());
        let wanted = Stored { bytes: wanted.encode(), record: wanted };
        Self { keys, seen: view.meta.clone(), first, wanted, is_taken: false }
    }
}

impl Machine for ResetCluster {
    type Done = bool;

    fn command(&self) -> Txn {
        let (meta, claim) = (self.keys.meta(), self.keys.claim(Partition::FIRST));
        let otherwise = vec![Op::get(meta.clone()), Op::get(claim.clone())];
        if self.is_taken {
            let compares = vec![Compare::Equals(meta, self.wanted.bytes.clone()), Compare::Absent(claim)];
            let then = self.keys.data_ranges().map(Op::Delete).into();
            return Txn { compares, then, otherwise };
        }
        let as_seen = |bytes: &Bytes| Compare::Equals(claim.clone(), bytes.clone());
        let first = self.first.as_ref().map_or_else(|| Compare::Absent(claim.clone()), as_seen);
        let then = vec![Op::put(meta.clone(), self.wanted.bytes.clone()), Op::Delete(self.keys.claims())];
        Txn { compares: vec![Compare::Equals(meta, self.seen.bytes.clone()), first], then, otherwise }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<bool>, MachineError> {
        // An earlier attempt may have landed, and its answer was lost.
        let has_landed = || answer.value(0) == Some(&self.wanted.bytes) && answer.value(1).is_none();
        if !answer.succeeded && !has_landed() {
            return Ok(Progress::Done(false));
        }
        let is_done = std::mem::replace(&mut self.is_taken, true);
        Ok(if is_done { Progress::Done(true) } else { Progress::Goes })
    }
}
