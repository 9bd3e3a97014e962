//! Implements the planted defect `TruncatesEarly`: a compaction that truncates the log before it has written the
//! compacted records. If the owner crashes in between, those records are lost.

use ratified_cluster::{
    compaction::{CompactLog, FinishedCompaction},
    etcd::{Compare, KeyRange, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    ownership::FencingToken,
    schema::{Record, Seq},
};

/// Returns a transaction that deletes all log entries except the newest, which is the one before `next_seq`.
pub(crate) fn truncation_txn(token: &FencingToken, next_seq: Seq) -> Txn {
    let keys = token.keys();
    let partition = token.partition();
    let range = KeyRange { to: Some(keys.entry(partition, Seq(next_seq.0 - 1))), ..keys.log(partition) };
    // Like every write, it requires that the token's node still owns the partition.
    let compares = vec![Compare::Equals(keys.claim(partition), token.claim().encode())];
    Txn { compares, then: vec![Op::Delete(range)], otherwise: vec![Op::get(keys.claim(partition))] }
}

/// Sends the truncation, then runs the real compaction.
pub(crate) struct EarlyTruncation {
    /// The result of [`truncation_txn`], or `None` once etcd has responded to it.
    pub(crate) truncation: Option<Txn>,
    pub(crate) compaction: CompactLog,
}

impl Machine for EarlyTruncation {
    type Done = FinishedCompaction;

    fn command(&self) -> Txn {
        self.truncation.clone().unwrap_or_else(|| self.compaction.command())
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<Progress<FinishedCompaction>, MachineError> {
        // Ignore the response to the truncation. `Continue` means that another transaction follows.
        if self.truncation.take().is_some() {
            return Ok(Progress::Continue);
        }
        self.compaction.handle_response(response)
    }
}
