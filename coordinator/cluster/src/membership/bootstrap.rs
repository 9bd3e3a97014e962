//! Creates the cluster's metadata. The first node to start does this, and the others read what it wrote.

use crate::{
    etcd::{Answer, Compare, Op, Txn},
    machine::{Machine, Progress, Stop},
    schema::{Keys, Meta, Record, Seen},
};

/// Makes the cluster if there is none, and tells what it is. The caller must compare: what is there wins.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Founding {
    keys: Keys,
    wanted: Meta,
}

impl Founding {
    /// Makes this one if there is none.
    pub const fn new(keys: Keys, wanted: Meta) -> Self {
        Self { keys, wanted }
    }
}

impl Machine for Founding {
    type Done = Seen<Meta>;

    fn command(&self) -> Txn {
        let key = self.keys.meta();
        Txn {
            compares: vec![Compare::Absent(key.clone())],
            then: vec![Op::put(key.clone(), self.wanted.encode())],
            otherwise: vec![Op::get(key)],
        }
    }

    fn answer(&mut self, answer: Answer) -> Result<Progress<Seen<Meta>>, Stop> {
        if answer.succeeded {
            return Ok(Progress::Done(Seen { record: self.wanted, bytes: self.wanted.encode() }));
        }
        let found = answer
            .value(0)
            .ok_or(Stop::Refused("the store's metadata is reported as both present and absent".to_owned()))?;
        Ok(Progress::Done(Meta::see(&self.keys.meta(), found)?))
    }
}
