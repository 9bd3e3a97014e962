//! Validates a partition's log entries while a new owner reads them from etcd, and reassembles them into batches.
//!
//! A *batch* is a set of changes that take effect atomically. Batches are numbered consecutively. A large batch is
//! split into *parts*, one for each entry, and takes effect only if all parts are present.
//!
//! Each entry's header, a `Part`, has the writer's epoch (`load_count`, which grows with each change of owner), the
//! batch number, the part's index, and whether the part is the last. This log is valid:
//!
//! | `load_count` | `batch` | `index` | `is_last` | Effect |
//! |---|---|---|---|---|
//! | 1 | 7 | 0 | true | Batch 7 is applied. |
//! | 1 | 8 | 0 | false | None yet. The owner crashes before it writes part 1. |
//! | 2 | 8 | 0 | true | The incomplete batch is discarded, and the next owner's batch 8 is applied. |

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Log, state::LoggedBatch};
use crate::{
    compaction::MapKeys,
    partition::Partition,
    schema::{Batch, Change, CompactionState, CorruptRecord, Entry, Part, Seq},
};

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Replay {
    partition: Partition,
    /// The progress of log compaction. Its `log_from` is the position of the log's first entry.
    compaction_state: CompactionState,
    /// The position that the next entry must have.
    next_seq: Seq,
    /// The writer's epoch and the batch number of the newest complete batch.
    newest_complete: Option<(u64, u64)>,
    /// The batch that still lacks parts, if any: the header of its latest part, and its changes so far.
    incomplete: Option<(Part, LoggedBatch)>,
    /// The complete batches, oldest first.
    batches: VecDeque<LoggedBatch>,
}

impl Replay {
    pub(crate) fn new(partition: Partition, compaction_state: CompactionState) -> Self {
        Self {
            partition,
            compaction_state,
            next_seq: compaction_state.log_from,
            newest_complete: None,
            incomplete: None,
            batches: VecDeque::new(),
        }
    }

    /// Validates and adds the next entry. If it completes a batch, returns that batch's changes, and otherwise none.
    ///
    /// `seq` is the position in the entry's etcd key, or `None` if that key is malformed.
    pub(crate) fn apply_entry(
        &mut self,
        seq: Option<Seq>,
        key: &[u8],
        bytes: &Bytes,
    ) -> Result<&[Change], CorruptRecord> {
        if seq != Some(self.next_seq) {
            return Err(CorruptRecord::at_key(key, format!("entry {} of the log is missing", self.next_seq)));
        }
        let Entry { part, changes } = Entry::decode(self.partition, self.next_seq, key, bytes)?;
        self.check_order(part).map_err(|problem| CorruptRecord::at_key(key, problem))?;
        let entry_seq = self.next_seq;
        self.next_seq = self.next_seq.next();

        let mut logged = match self.incomplete.take() {
            Some((_, logged)) if part.index > 0 => logged,
            // The entry starts a batch. Any incomplete batch is from an earlier owner, and is discarded.
            _ => LoggedBatch { first_seq: entry_seq, batch: Batch { number: part.batch, changes: Vec::new() } },
        };
        logged.batch.changes.extend(changes);
        if !part.is_last {
            self.incomplete = Some((part, logged));
            return Ok(&[]);
        }
        self.newest_complete = Some((part.load_count, part.batch));
        self.batches.push_back(logged);
        Ok(self.batches.back().map_or(&[], |logged| &logged.batch.changes))
    }

    fn check_order(&self, part: Part) -> Result<(), &'static str> {
        let previous_part = self.incomplete.as_ref().map(|(part, _)| *part);
        // A part other than the first must directly follow the previous part of its batch, from the same owner.
        if part.index > 0 {
            let continues_batch = previous_part.is_some_and(|previous| {
                previous.load_count == part.load_count
                    && previous.batch == part.batch
                    && previous.index + 1 == part.index
            });
            return if continues_batch { Ok(()) } else { Err("the first part of the batch is missing") };
        }
        // This entry starts a batch. An owner finishes each batch before it starts the next, so only a later owner may
        // start one after an incomplete batch.
        if previous_part.is_some_and(|previous| previous.load_count >= part.load_count) {
            return Err("the previous batch is incomplete");
        }
        // Relative to the newest complete batch, the epoch must not decrease, and the batch number must be the next.
        match self.newest_complete {
            Some((load_count, _)) if load_count > part.load_count => Err("the entry was written by a fenced owner"),
            Some((_, batch)) if batch + 1 != part.batch => Err("the batch number is out of sequence"),
            _ => Ok(()),
        }
    }

    /// Returns the state of the log after its last entry.
    ///
    /// `log_prefix` is only used in the error message. `map_keys`, the keys of the records that are already compacted,
    /// is only passed on to the `Log`.
    pub(crate) fn finish(self, log_prefix: &[u8], map_keys: MapKeys) -> Result<Log, CorruptRecord> {
        // A valid log is never empty: the partition's first owner creates it with an empty batch, and compaction always
        // keeps the newest batch.
        if self.batches.is_empty() {
            return Err(CorruptRecord::at_key(log_prefix, "the log is missing"));
        }
        Ok(Log::new(self.next_seq, self.compaction_state, self.batches, map_keys))
    }
}
