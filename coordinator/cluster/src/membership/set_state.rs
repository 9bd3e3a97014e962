//! Changes the cluster's state, for example to halt it after etcd was restored from a snapshot.
//!
//! The state is a field of the cluster's metadata, and determines whether coordinators may serve requests.

use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    schema::{ClusterState, Keys, Meta, Record, Stored},
};

/// Sets the state in the cluster's metadata, and returns the resulting metadata.
///
/// The write is a compare-and-swap, and is repeated if the metadata changes concurrently.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SetState {
    keys: Keys,
    /// The metadata as last read, which the write compares.
    last_read: Stored<Meta>,
    target: ClusterState,
}

impl SetState {
    /// Creates a change to the state `target`, given the metadata as last read. It has no effect if the cluster is
    /// already in that state.
    pub const fn new(keys: Keys, last_read: Stored<Meta>, target: ClusterState) -> Self {
        Self { keys, last_read, target }
    }

    fn wanted(&self) -> Meta {
        Meta { state: self.target, ..self.last_read.record }
    }
}

impl Machine for SetState {
    type Done = Stored<Meta>;

    fn command(&self) -> Txn {
        let key = self.keys.meta();
        Txn {
            compares: vec![Compare::Equals(key.clone(), self.last_read.bytes.clone())],
            then: vec![Op::put(key.clone(), self.wanted().encode())],
            otherwise: vec![Op::get(key)],
        }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<Stored<Meta>>, MachineError> {
        let wanted = self.wanted();
        if response.succeeded {
            return Ok(Progress::Done(Stored { record: wanted, bytes: wanted.encode() }));
        }
        // The compare failed, so the `otherwise` branch ran. Its only read has the index 0. No operation deletes the
        // metadata, so a missing key means that etcd was restored to a point before the cluster was created.
        let found = response.value(0).ok_or(MachineError::Restored("the store's metadata key is missing"))?;
        // `see` decodes the value and keeps its bytes, which later transactions compare.
        self.last_read = Meta::see(&self.keys.meta(), found)?;
        // An earlier attempt or another node may have set the state. If not, retry against the new metadata.
        Ok(if self.last_read.record.state == self.target {
            Progress::Done(self.last_read.clone())
        } else {
            Progress::Continue
        })
    }
}
