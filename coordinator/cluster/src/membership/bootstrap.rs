//! Creates the cluster's metadata. The first coordinator to start does this, and the others read what it wrote.
//!
//! The metadata is one etcd value with the cluster's id, partition count and state. Error messages call the cluster's
//! data the *store*.

use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    schema::{Keys, Meta, Record, Stored},
};

/// Writes the cluster's metadata unless it exists, and returns the stored metadata.
///
/// Existing metadata wins, so the caller must compare the result with its own configuration.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct BootstrapCluster {
    keys: Keys,
    wanted: Meta,
}

impl BootstrapCluster {
    /// Creates a bootstrap that writes `wanted` if the cluster has no metadata.
    pub const fn new(keys: Keys, wanted: Meta) -> Self {
        Self { keys, wanted }
    }
}

impl Machine for BootstrapCluster {
    type Done = Stored<Meta>;

    fn command(&self) -> Txn {
        let key = self.keys.meta();
        Txn {
            compares: vec![Compare::Absent(key.clone())],
            then: vec![Op::put(key.clone(), self.wanted.encode())],
            otherwise: vec![Op::get(key)],
        }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<Stored<Meta>>, MachineError> {
        if response.succeeded {
            return Ok(Progress::Done(Stored { record: self.wanted, bytes: self.wanted.encode() }));
        }
        // The key exists, so the `otherwise` branch ran. Its only read has the index 0.
        let found = response
            .value(0)
            .ok_or(MachineError::Rejected("the store's metadata is reported as both present and absent".to_owned()))?;
        // `see` decodes the value and keeps its bytes, which later transactions compare.
        Ok(Progress::Done(Meta::see(&self.keys.meta(), found)?))
    }
}
