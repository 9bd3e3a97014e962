//! Implements the planted defect `LoadsIncompleteBatch`, a deliberate bug that the simulation must detect.
//!
//! A large batch of changes is split into several log entries, its *parts*. When a new owner loads the partition, it
//! must ignore a batch whose last part is missing. The load in this file applies the parts that exist.

use ratified_cluster::{
    etcd::{Txn, TxnResponse},
    log::{LoadPartition, Loaded},
    machine::{Machine, MachineError, Progress},
    partition::Partition,
    schema::{Change, Entry},
};

use crate::model::node::keys;

/// Runs the real load, then applies the incomplete batch at the end of the log, if there is one.
pub(crate) struct IncompleteBatchLoad {
    load: LoadPartition,
    partition: Partition,
    /// The changes of the newest batch, as long as its last part has not been read.
    incomplete_changes: Vec<Change>,
}

impl IncompleteBatchLoad {
    pub(crate) fn new(load: LoadPartition, partition: Partition) -> Self {
        Self { load, partition, incomplete_changes: Vec::new() }
    }

    /// Updates `incomplete_changes` from the log entries in a response.
    fn track_entries(&mut self, response: &TxnResponse) {
        let key_values = (0..response.results.len()).flat_map(|operation| response.key_values(operation));
        for (key, bytes) in key_values {
            let Some(seq) = keys().parse_entry(self.partition, key) else { continue };
            let Ok(Entry { part, changes }) = Entry::decode(self.partition, seq, key, bytes) else { continue };
            // A first part starts a new batch. A last part completes the batch, which the real load then applies.
            if part.index == 0 || part.is_last {
                self.incomplete_changes.clear();
            }
            if !part.is_last {
                self.incomplete_changes.extend(changes);
            }
        }
    }
}

impl Machine for IncompleteBatchLoad {
    type Done = Loaded;

    fn command(&self) -> Txn {
        self.load.command()
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<Loaded>, MachineError> {
        self.track_entries(&response);
        // `handle_response` passes etcd's response to the real load. `Continue` means that it has more pages to read.
        Ok(match self.load.handle_response(response)? {
            Progress::Continue => Progress::Continue,
            Progress::Done(mut loaded) => {
                // This is the defect: apply changes that the real load has correctly ignored.
                for Change { key, value } in self.incomplete_changes.drain(..) {
                    match value {
                        Some(value) => loaded.records.insert(key, value),
                        None => loaded.records.remove(&key),
                    };
                }
                Progress::Done(loaded)
            }
        })
    }

    /// Starts over, because etcd has discarded the revision that the load was reading.
    fn compacted(&mut self) -> Result<(), MachineError> {
        self.incomplete_changes.clear();
        self.load.compacted()
    }
}
