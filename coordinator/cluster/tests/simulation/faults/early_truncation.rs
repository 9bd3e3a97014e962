//! A defective compaction: it truncates the log before it has written the records to the map.

use ratified_cluster::{
    Partition, Seq,
    compaction::{Folded, Folding},
    etcd::{Answer, Compare, KeyRange, Op, Txn},
    machine::{Machine, Progress, Stop},
    ownership::Hold,
    schema::Record,
};

pub(crate) fn cut(hold: &Hold, next: Seq) -> Txn {
    let (keys, partition): (_, Partition) = (hold.keys(), hold.partition());
    let range = KeyRange { to: Some(keys.entry(partition, Seq(next.0 - 1))), ..keys.log(partition) };
    let compares = vec![Compare::Equals(keys.claim(partition), hold.claim().encode())];
    Txn { compares, then: vec![Op::Delete(range)], otherwise: vec![Op::get(keys.claim(partition))] }
}

/// A fold that begins with its end.
pub(crate) struct CutsFirst {
    pub(crate) cut: Option<Txn>,
    pub(crate) folding: Folding,
}

impl Machine for CutsFirst {
    type Done = Folded;

    fn command(&self) -> Txn {
        self.cut.clone().unwrap_or_else(|| self.folding.command())
    }

    fn answer(&mut self, answer: Answer) -> Result<Progress<Folded>, Stop> {
        if self.cut.take().is_some() {
            return Ok(Progress::Goes);
        }
        self.folding.answer(answer)
    }
}
