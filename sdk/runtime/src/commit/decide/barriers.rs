//! Barriers and notifications: what is prepared, and which completed checkpoint covers it.

use std::collections::BTreeMap;

use ratified_protocol::{CheckpointId, TxnId};

use crate::commit::{
    error::RuntimeError,
    policy::{Barrier, BarrierKind},
};

/// The barriers of one opened sink, and what was prepared at them; `T`: what it takes to commit it.
#[derive(Debug, Clone)]
pub struct Barriers<T> {
    newest: Option<CheckpointId>,
    is_final: bool,
    max_prepared: usize,
    prepared: BTreeMap<TxnId, (CheckpointId, T)>,
}

impl<T> Barriers<T> {
    /// Nothing was drawn since this checkpoint was restored.
    pub fn restored(checkpoint: Option<CheckpointId>, max_prepared: usize) -> Self {
        Self { newest: checkpoint, is_final: false, max_prepared, prepared: BTreeMap::new() }
    }

    /// Whether a record may be written.
    ///
    /// # Errors
    /// [`RuntimeError::AfterFinal`] and [`RuntimeError::TooManyPrepared`].
    pub fn may_write(&self) -> Result<(), RuntimeError> {
        match self.prepared.len() {
            _ if self.is_final => Err(RuntimeError::AfterFinal),
            prepared if prepared >= self.max_prepared => Err(RuntimeError::TooManyPrepared { prepared }),
            _ => Ok(()),
        }
    }

    /// Whether this barrier may be drawn.
    ///
    /// # Errors
    /// [`RuntimeError::BarrierOutOfOrder`] and [`RuntimeError::AfterFinal`].
    pub fn may_draw(&self, barrier: Barrier) -> Result<(), RuntimeError> {
        match self.newest {
            Some(last) if barrier.checkpoint <= last => {
                Err(RuntimeError::BarrierOutOfOrder { last, given: barrier.checkpoint })
            }
            _ if self.is_final => Err(RuntimeError::AfterFinal),
            _ => Ok(()),
        }
    }

    /// Notes a transaction as prepared for a checkpoint.
    pub fn prepared(&mut self, id: TxnId, checkpoint: CheckpointId, ending: T) {
        self.prepared.insert(id, (checkpoint, ending));
    }

    /// What no completed checkpoint covers yet, oldest first. With what is covered and not finished to its end, decided or
    /// not, it is all that a snapshot has to name.
    pub fn uncovered(&self) -> impl Iterator<Item = &T> {
        self.prepared.values().map(|(_, ending)| ending)
    }

    /// Notes a barrier as drawn.
    pub fn drawn(&mut self, barrier: Barrier) {
        self.newest = Some(barrier.checkpoint);
        self.is_final = barrier.kind == BarrierKind::Final;
    }

    /// What a completed checkpoint covers, oldest first: it is to be committed. Late and repeated notifications cover
    /// nothing; one that was skipped is made up for by the next.
    pub fn completed(&mut self, checkpoint: CheckpointId) -> Vec<T> {
        let (covered, later): (BTreeMap<_, _>, _) =
            std::mem::take(&mut self.prepared).into_iter().partition(|(_, (own, _))| *own <= checkpoint);
        self.prepared = later;
        covered.into_values().map(|(_, ending)| ending).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(last: u8) -> TxnId {
        TxnId::from_bytes([0, 0, 0, 0, 0, 0, 0x70, 0, 0x80, 0, 0, 0, 0, 0, 0, last]).unwrap()
    }

    fn three_prepared() -> Barriers<u8> {
        let mut barriers = Barriers::restored(None, 3);
        for number in 1..=3 {
            barriers.prepared(id(number), CheckpointId::new(u64::from(number)), number);
            barriers.drawn(Barrier::checkpoint(CheckpointId::new(u64::from(number))));
        }
        barriers
    }

    #[test]
    fn a_completed_checkpoint_covers_those_before_it_oldest_first_and_once() {
        let mut barriers = three_prepared();
        assert_eq!(barriers.completed(CheckpointId::new(2)), [1, 2]);
        assert!(barriers.uncovered().eq([&3]), "a snapshot names it still");
        assert_eq!(barriers.completed(CheckpointId::new(2)), [0; 0]);
        assert_eq!(barriers.completed(CheckpointId::new(1)), [0; 0], "late");
        assert_eq!(barriers.completed(CheckpointId::new(9)), [3]);
    }

    #[test]
    fn at_the_bound_nothing_is_written_until_a_checkpoint_completes() {
        let mut barriers = three_prepared();
        assert!(matches!(barriers.may_write(), Err(RuntimeError::TooManyPrepared { prepared: 3 })));
        barriers.completed(CheckpointId::new(1));
        assert!(barriers.may_write().is_ok());
    }

    #[test]
    fn a_barrier_is_newer_than_the_one_before_and_nothing_follows_the_last() {
        let mut barriers = Barriers::<u8>::restored(Some(CheckpointId::new(4)), 3);
        let refused = barriers.may_draw(Barrier::checkpoint(CheckpointId::new(4))).unwrap_err();
        assert_eq!(refused.to_string(), "checkpoint 4 is not newer than 4");
        barriers.drawn(Barrier::last(CheckpointId::new(5)));
        assert!(matches!(barriers.may_write(), Err(RuntimeError::AfterFinal)));
        assert!(matches!(barriers.may_draw(Barrier::checkpoint(CheckpointId::new(6))), Err(RuntimeError::AfterFinal)));
    }
}
