//! Changes the cluster's state, for example to halt it after etcd was restored from a snapshot.

use crate::{
    etcd::{Answer, Compare, Op, Txn},
    machine::{Machine, Progress, Stop},
    schema::{ClusterState, Keys, Meta, Record, Seen},
};

/// Brings a cluster into another state, whatever else changes it meanwhile; gives what it is then.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SetState {
    keys: Keys,
    seen: Seen<Meta>,
    to: ClusterState,
}

impl SetState {
    /// Brings the cluster that was seen so into this state. It does nothing if it is in it already.
    pub const fn new(keys: Keys, seen: Seen<Meta>, to: ClusterState) -> Self {
        Self { keys, seen, to }
    }

    fn wanted(&self) -> Meta {
        Meta { state: self.to, ..self.seen.record }
    }
}

impl Machine for SetState {
    type Done = Seen<Meta>;

    fn command(&self) -> Txn {
        let key = self.keys.meta();
        Txn {
            compares: vec![Compare::Equals(key.clone(), self.seen.bytes.clone())],
            then: vec![Op::put(key.clone(), self.wanted().encode())],
            otherwise: vec![Op::get(key)],
        }
    }

    fn answer(&mut self, answer: Answer) -> Result<Progress<Seen<Meta>>, Stop> {
        let wanted = self.wanted();
        if answer.succeeded {
            return Ok(Progress::Done(Seen { record: wanted, bytes: wanted.encode() }));
        }
        let found = answer.value(0).ok_or(Stop::Restored("the store's metadata key is missing"))?;
        self.seen = Meta::see(&self.keys.meta(), found)?;
        Ok(if self.seen.record.state == self.to { Progress::Done(self.seen.clone()) } else { Progress::Goes })
    }
}
