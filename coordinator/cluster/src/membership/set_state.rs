//! Changes the cluster's state, for example to halt it after etcd was restored from a snapshot.

use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    schema::{ClusterState, Keys, Meta, Record, Stored},
};

/// Brings a cluster into another state, whatever else changes it meanwhile; gives what it is then.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SetState {
    keys: Keys,
    seen: Stored<Meta>,
    to: ClusterState,
}

impl SetState {
    /// Brings the cluster that was seen so into this state. It does nothing if it is in it already.
    pub const fn new(keys: Keys, seen: Stored<Meta>, to: ClusterState) -> Self {
        Self { keys, seen, to }
    }

    fn wanted(&self) -> Meta {
        Meta { state: self.to, ..self.seen.record }
    }
}

impl Machine for SetState {
    type Done = Stored<Meta>;

    fn command(&self) -> Txn {
        let key = self.keys.meta();
        Txn {
            compares: vec![Compare::Equals(key.clone(), self.seen.bytes.clone())],
            then: vec![Op::put(key.clone(), self.wanted().encode())],
            otherwise: vec![Op::get(key)],
        }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<Stored<Meta>>, MachineError> {
        let wanted = self.wanted();
        if answer.succeeded {
            return Ok(Progress::Done(Stored { record: wanted, bytes: wanted.encode() }));
        }
        let found = answer.value(0).ok_or(MachineError::Restored("the store's metadata key is missing"))?;
        self.seen = Meta::see(&self.keys.meta(), found)?;
        Ok(if self.seen.record.state == self.to { Progress::Done(self.seen.clone()) } else { Progress::Goes })
    }
}
