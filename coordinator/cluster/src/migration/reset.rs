//! Deletes what an earlier migration left under a cluster's etcd key prefix, so that a coordinator's data can be
//! imported there.
//!
//! 1. Replace the cluster's metadata, and delete each partition's *claim*: the etcd value that names its owner. This
//!    fences the earlier migration, because its writes to a partition are conditional on its claim.
//! 2. Delete the logs, compacted records and compaction states of all partitions.

use bytes::Bytes;

use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    membership::View,
    partition::Partition,
    schema::{Keys, Meta, Record, Stored},
};

// If a condition (*compare*) fails, etcd runs two reads instead. These are their indexes in the response.
const META_READ: usize = 0;
const FIRST_CLAIM_READ: usize = 1;

/// Replaces a cluster's metadata, and deletes its claims and its partitions' data. No coordinator may be serving the
/// cluster.
///
/// Returns `false` if another process changed the cluster concurrently.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ResetCluster {
    keys: Keys,
    expected_meta: Stored<Meta>,
    /// The claim of partition 0 when the cluster was last read, if it had one. Every migration claims that partition
    /// first, so this one claim shows whether another migration has taken over since.
    expected_first_claim: Option<Bytes>,
    wanted: Stored<Meta>,
    /// Whether step 1 is done.
    has_replaced_meta: bool,
}

impl ResetCluster {
    /// Creates a reset that writes `wanted` as the cluster's metadata. `view` is the caller's latest snapshot of the
    /// metadata and the claims.
    pub fn new(keys: Keys, view: &View, wanted: Meta) -> Self {
        Self {
            keys,
            expected_meta: view.meta.clone(),
            expected_first_claim: view.claims.get(&Partition::FIRST).map(|claim| claim.bytes.clone()),
            wanted: Stored { bytes: wanted.encode(), record: wanted },
            has_replaced_meta: false,
        }
    }
}

impl Machine for ResetCluster {
    type Done = bool;

    fn command(&self) -> Txn {
        let meta_key = self.keys.meta();
        let claim_key = self.keys.claim(Partition::FIRST);
        let otherwise = vec![Op::get(meta_key.clone()), Op::get(claim_key.clone())];
        if self.has_replaced_meta {
            // Step 2. It requires partition 0 to have no claim. The import that follows claims that partition before it
            // writes. A delayed duplicate of this step then fails, instead of deleting the newly imported data.
            let compares = vec![Compare::Equals(meta_key, self.wanted.bytes.clone()), Compare::Absent(claim_key)];
            let then = self.keys.data_ranges().map(Op::Delete).into();
            return Txn { compares, then, otherwise };
        }
        // Step 1. It requires the metadata and the claim of partition 0 to be as they were last read.
        let claim_unchanged = match &self.expected_first_claim {
            Some(claim) => Compare::Equals(claim_key, claim.clone()),
            None => Compare::Absent(claim_key),
        };
        let then = vec![Op::put(meta_key.clone(), self.wanted.bytes.clone()), Op::Delete(self.keys.claims())];
        let meta_unchanged = Compare::Equals(meta_key, self.expected_meta.bytes.clone());
        Txn { compares: vec![meta_unchanged, claim_unchanged], then, otherwise }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<bool>, MachineError> {
        if !response.succeeded {
            // An earlier attempt may have been applied, and its response lost. The metadata is then the wanted one, and
            // the claims are gone. Any other state means that another process changed the cluster.
            let was_applied_earlier =
                response.value(META_READ) == Some(&self.wanted.bytes) && response.value(FIRST_CLAIM_READ).is_none();
            if !was_applied_earlier {
                return Ok(Progress::Done(false));
            }
        }
        if self.has_replaced_meta {
            return Ok(Progress::Done(true));
        }
        self.has_replaced_meta = true;
        Ok(Progress::Continue)
    }
}
