//! Reading a log back, entry by entry.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{Log, state::LoggedBatch};
use crate::{
    compaction::MapKeys,
    partition::Partition,
    schema::{Batch, Change, CompactionState, CorruptRecord, Entry, Part, Seq},
};

/// What was read so far. A batch counts when all its parts are there; one whose owner died in the midst of it never does.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Replay {
    partition: Partition,
    compaction_state: CompactionState,
    next_seq: Seq,
    /// The newest complete batch and its load.
    newest: Option<(u64, u64)>,
    /// Parts of a batch that is not complete.
    pending: Option<(Part, LoggedBatch)>,
    batches: VecDeque<LoggedBatch>,
}

impl Replay {
    pub(crate) fn new(partition: Partition, folds: CompactionState) -> Self {
        let next = folds.log_from;
        Self {
            partition,
            compaction_state: folds,
            next_seq: next,
            newest: None,
            pending: None,
            batches: VecDeque::new(),
        }
    }

    /// Takes the next entry; gives the changes of the batch that it completes.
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
        self.check(part).map_err(|problem| CorruptRecord::at_key(key, problem))?;
        let first = self.next_seq;
        self.next_seq = self.next_seq.next();
        let begun = self.pending.take().filter(|_| part.index > 0).map(|(_, kept)| kept);
        let mut kept =
            begun.unwrap_or(LoggedBatch { first_seq: first, batch: Batch { number: part.batch, changes: Vec::new() } });
        kept.batch.changes.extend(changes);
        if !part.is_last {
            self.pending = Some((part, kept));
            return Ok(&[]);
        }
        self.newest = Some((part.loads, part.batch));
        self.batches.push_back(kept);
        Ok(self.batches.back().map_or(&[], |kept| &kept.batch.changes))
    }

    fn check(&self, part: Part) -> Result<(), &'static str> {
        let pending = self.pending.as_ref().map(|(part, _)| *part);
        if part.index > 0 {
            let follows =
                |before: Part| (before.loads, before.batch, before.index + 1) == (part.loads, part.batch, part.index);
            return if pending.is_some_and(follows) { Ok(()) } else { Err("the first part of the batch is missing") };
        }
        if pending.is_some_and(|pending| pending.loads >= part.loads) {
            return Err("the previous batch is incomplete");
        }
        match self.newest {
            Some((loads, _)) if loads > part.loads => Err("the entry was written by a fenced owner"),
            Some((_, batch)) if batch + 1 != part.batch => Err("the batch number is out of sequence"),
            _ => Ok(()),
        }
    }

    /// The log, once all of it was taken, over a map that has this. It is never empty: the newest batch stays when it is folded.
    pub(crate) fn finish(self, place: &[u8], mapped: MapKeys) -> Result<Log, CorruptRecord> {
        if self.batches.is_empty() {
            return Err(CorruptRecord::at_key(place, "the log is missing"));
        }
        Ok(Log::new(self.next_seq, self.compaction_state, self.batches, mapped))
    }
}
