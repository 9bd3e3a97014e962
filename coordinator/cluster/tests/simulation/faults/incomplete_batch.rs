//! A load with a fault: it takes a batch whose end is missing.

use ratified_cluster::{
    Partition,
    etcd::{Txn, TxnResponse},
    log::{LoadPartition, Loaded},
    machine::{Machine, MachineError, Progress},
    schema::{Change, Entry},
};

use crate::model::node::keys;

pub(crate) struct IncompleteBatchLoad {
    loading: LoadPartition,
    partition: Partition,
    /// Of the batch that has no end so far.
    begun: Vec<Change>,
}

impl IncompleteBatchLoad {
    pub(crate) fn new(loading: LoadPartition, partition: Partition) -> Self {
        Self { loading, partition, begun: Vec::new() }
    }

    fn note(&mut self, answer: &TxnResponse) {
        let found = (0..answer.results.len()).flat_map(|operation| answer.key_values(operation));
        for (key, bytes) in found {
            let Some(seq) = keys().parse_entry(self.partition, key) else { continue };
            let Ok(Entry { part, changes }) = Entry::decode(self.partition, seq, key, bytes) else { continue };
            if part.index == 0 || part.is_last {
                self.begun.clear();
            }
            if !part.is_last {
                self.begun.extend(changes);
            }
        }
    }
}

impl Machine for IncompleteBatchLoad {
    type Done = Loaded;

    fn command(&self) -> Txn {
        self.loading.command()
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<Loaded>, MachineError> {
        self.note(&answer);
        Ok(match self.loading.answer(answer)? {
            Progress::Goes => Progress::Goes,
            Progress::Done(mut loaded) => {
                for Change { key, value } in self.begun.drain(..) {
                    match value {
                        Some(value) => loaded.records.insert(key, value),
                        None => loaded.records.remove(&key),
                    };
                }
                Progress::Done(loaded)
            }
        })
    }

    fn compacted(&mut self) -> Result<(), MachineError> {
        self.begun.clear();
        self.loading.compacted()
    }
}
