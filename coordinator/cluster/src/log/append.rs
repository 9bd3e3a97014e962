//! Appends an atomic batch of changes to a partition's log. Each log entry is an etcd key, numbered by its position
//! (`Seq`) like an offset in Kafka. A batch takes one entry, or several if it is too large for one.
//!
//! Each entry is written by one etcd transaction with three conditions, which etcd calls *compares*:
//!
//! 1. The partition's *claim*, the etcd value that names its owner, still equals the copy in the writer's
//!    `FencingToken`. A new owner replaces the claim, which fences this writer.
//! 2. The entry's position is free, so a retry cannot overwrite an entry.
//! 3. The previous entry exists. Log compaction deletes old entries, which frees their positions again. A delayed
//!    duplicate of an old append would then pass condition 2. It fails this one, because compaction deletes from the
//!    front of the log, and so has deleted the previous entry too.

use std::collections::VecDeque;

use bytes::Bytes;

use super::state::LoggedBatch;
use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress, WriteApplied},
    ownership::FencingToken,
    schema::{Batch, EntryError, Seq, encode_batch},
};

// If a compare fails, etcd runs reads instead of the write. These are their indexes in the response.
const CLAIM_READ: usize = 0;
const ENTRY_READ: usize = 1;
const PREVIOUS_ENTRY_READ: usize = 2;

/// Writes the entries of one batch in order. [`Log::append`](super::Log::append) creates it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AppendBatch {
    token: FencingToken,
    /// The batch being written, and the position of its first entry.
    logged: LoggedBatch,
    seq: Seq,
    entries: VecDeque<Bytes>,
}

/// Proof that a batch is durable, and that this node owned the partition when etcd applied it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    pub(crate) logged: LoggedBatch,
    pub(crate) next_seq: Seq,
}

impl AppendBatch {
    pub(crate) fn new(
        token: FencingToken,
        first_seq: Seq,
        batch: Batch,
        max_entry_bytes: usize,
    ) -> Result<Self, EntryError> {
        // Each entry carries the owner's epoch, `load_count`, which lets a later replay check the order of the writers.
        let entries = encode_batch(token.partition(), first_seq, token.claim().load_count, &batch, max_entry_bytes)?;
        Ok(Self { token, logged: LoggedBatch { first_seq, batch }, seq: first_seq, entries: entries.into() })
    }

    fn entry_key(&self, seq: Seq) -> Bytes {
        self.token.keys().entry(self.token.partition(), seq)
    }

    /// Returns the error for a failed compare, given that the log does not contain the entry being written.
    fn diagnose_failure(&self, response: &TxnResponse) -> MachineError {
        let claim = response.value(CLAIM_READ);
        let is_position_taken = response.value(ENTRY_READ).is_some();
        let has_previous_entry = response.value(PREVIOUS_ENTRY_READ).is_some();
        if !self.token.is_same_claim(claim) {
            // This node was fenced. An earlier attempt may have written the entry before that, and the new owner may
            // have compacted it away since. Compaction deletes only from the front of the log, so there are two cases:
            // - This position or the previous one has an entry. Compaction has then not passed this position, so our
            //   entry would still be here if it had been written. It was not.
            // - Neither has an entry. Compaction may have deleted ours, so the result is unknown.
            let applied =
                if is_position_taken || has_previous_entry { WriteApplied::No } else { WriteApplied::Unknown };
            return self.token.fenced_error(claim, applied);
        }
        // The claim is unchanged, so no other node can have written to the log. The log can differ from what this owner
        // wrote only because etcd was restored from a snapshot.
        MachineError::Restored(if is_position_taken {
            "the log has an entry that its owner did not write"
        } else {
            "the log has lost entries that its owner has written"
        })
    }
}

impl Machine for AppendBatch {
    type Done = Appended;

    fn command(&self) -> Txn {
        let key = self.entry_key(self.seq);
        let mut compares = vec![self.token.claim_compare(), Compare::Absent(key.clone())];
        let mut otherwise = vec![Op::get(self.token.claim_key()), Op::get(key.clone())];
        if let Some(previous) = self.seq.before() {
            compares.push(Compare::Present(self.entry_key(previous)));
            otherwise.push(Op::get(self.entry_key(previous)));
        }
        let entry = self.entries.front().cloned().unwrap_or_default();
        Txn { compares, then: vec![Op::put(key, entry)], otherwise }
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<Appended>, MachineError> {
        // If the position holds these exact bytes, an earlier attempt was applied and its response was lost. The entry
        // is then durable, even if the partition has a new owner.
        let is_written = response.succeeded || response.value(ENTRY_READ) == self.entries.front();
        if !is_written {
            return Err(self.diagnose_failure(&response));
        }
        self.entries.pop_front();
        self.seq = self.seq.next();
        if !self.entries.is_empty() {
            return Ok(Progress::Continue);
        }
        Ok(Progress::Done(Appended { logged: self.logged.clone(), next_seq: self.seq }))
    }
}
