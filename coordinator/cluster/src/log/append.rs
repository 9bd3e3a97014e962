//! Writing a batch to the log.

use std::collections::VecDeque;

use bytes::Bytes;

use super::state::LoggedBatch;
use crate::{
    etcd::{Compare, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress, WriteApplied},
    ownership::FencingToken,
    schema::{Batch, EntryError, Seq, encode_batch},
};

/// Writes the entries of a batch, one behind the other. Each is bound to the claim, to its place being free, and to the
/// entry before it being there: a late duplicate would otherwise land again when a fold has cut its entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AppendBatch {
    token: FencingToken,
    logged: LoggedBatch,
    /// Where the next one belongs.
    seq: Seq,
    entries: VecDeque<Bytes>,
}

/// A batch that is written: it is durable, and its owner was the owner when it was.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Appended {
    pub(crate) logged: LoggedBatch,
    pub(crate) next_seq: Seq,
}

impl AppendBatch {
    pub(crate) fn new(
        hold: FencingToken,
        first: Seq,
        batch: Batch,
        max_entry_bytes: usize,
    ) -> Result<Self, EntryError> {
        let entries = encode_batch(hold.partition(), first, hold.claim().loads, &batch, max_entry_bytes)?;
        Ok(Self { token: hold, logged: LoggedBatch { first_seq: first, batch }, seq: first, entries: entries.into() })
    }

    fn key(&self, seq: Seq) -> Bytes {
        self.token.keys().entry(self.token.partition(), seq)
    }

    fn why_not(&self, answer: &TxnResponse) -> MachineError {
        let (claim, there, before) = (answer.value(0), answer.value(1), answer.value(2));
        if !self.token.is_same_claim(claim) {
            // A fold cuts from the front: as long as this place or the one before it is taken, what was here would be.
            let landed = if there.or(before).is_some() { WriteApplied::No } else { WriteApplied::Unknown };
            return self.token.fenced_error(claim, landed);
        }
        MachineError::Restored(if there.is_some() {
            "the log has an entry that its owner did not write"
        } else {
            "the log has lost entries that its owner has written"
        })
    }
}

impl Machine for AppendBatch {
    type Done = Appended;

    fn command(&self) -> Txn {
        let (key, claim) = (self.key(self.seq), self.token.claim_key());
        let mut compares = vec![self.token.claim_compare(), Compare::Absent(key.clone())];
        let mut otherwise = vec![Op::get(claim), Op::get(key.clone())];
        if let Some(before) = self.seq.before() {
            compares.push(Compare::Present(self.key(before)));
            otherwise.push(Op::get(self.key(before)));
        }
        let entry = self.entries.front().cloned().unwrap_or_default();
        Txn { compares, then: vec![Op::put(key, entry)], otherwise }
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<Appended>, MachineError> {
        // An earlier attempt may have landed, and its answer was lost; who owns the partition by now does not matter then.
        if !answer.succeeded && answer.value(1) != self.entries.front() {
            return Err(self.why_not(&answer));
        }
        self.entries.pop_front();
        self.seq = self.seq.next();
        if !self.entries.is_empty() {
            return Ok(Progress::Goes);
        }
        Ok(Progress::Done(Appended { logged: self.logged.clone(), next_seq: self.seq }))
    }
}
