//! A defective compaction: it truncates the log before it has written the records to the map.

use ratified_cluster::{
    Partition, Seq,
    compaction::{CompactLog, FinishedCompaction},
    etcd::{Compare, KeyRange, Op, Txn, TxnResponse},
    machine::{Machine, MachineError, Progress},
    ownership::FencingToken,
    schema::Record,
};

pub(crate) fn truncation_txn(hold: &FencingToken, next: Seq) -> Txn {
    let (keys, partition): (_, Partition) = (hold.keys(), hold.partition());
    let range = KeyRange { to: Some(keys.entry(partition, Seq(next.0 - 1))), ..keys.log(partition) };
    let compares = vec![Compare::Equals(keys.claim(partition), hold.claim().encode())];
    Txn { compares, then: vec![Op::Delete(range)], otherwise: vec![Op::get(keys.claim(partition))] }
}

/// A fold that begins with its end.
pub(crate) struct EarlyTruncation {
    pub(crate) truncation: Option<Txn>,
    pub(crate) compaction: CompactLog,
}

impl Machine for EarlyTruncation {
    type Done = FinishedCompaction;

    fn command(&self) -> Txn {
        self.truncation.clone().unwrap_or_else(|| self.compaction.command())
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Progress<FinishedCompaction>, MachineError> {
        if self.truncation.take().is_some() {
            return Ok(Progress::Goes);
        }
        self.compaction.answer(answer)
    }
}
