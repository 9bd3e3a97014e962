//! A load with a fault: it takes a batch whose end is missing.

use ratified_cluster::{
    Partition,
    etcd::{Answer, Txn},
    log::{Loaded, Loading},
    machine::{Machine, Progress, Stop},
    schema::{Change, Entry},
};

use crate::model::node::keys;

pub(crate) struct IncompleteBatchLoad {
    loading: Loading,
    partition: Partition,
    /// Of the batch that has no end so far.
    begun: Vec<Change>,
}

impl IncompleteBatchLoad {
    pub(crate) fn new(loading: Loading, partition: Partition) -> Self {
        Self { loading, partition, begun: Vec::new() }
    }

    fn note(&mut self, answer: &Answer) {
        let found = (0..answer.results.len()).flat_map(|operation| answer.found(operation));
        for (key, bytes) in found {
            let Some(seq) = keys().entry_of(self.partition, key) else { continue };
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

    fn answer(&mut self, answer: Answer) -> Result<Progress<Loaded>, Stop> {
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

    fn compacted(&mut self) -> Result<(), Stop> {
        self.begun.clear();
        self.loading.compacted()
    }
}
