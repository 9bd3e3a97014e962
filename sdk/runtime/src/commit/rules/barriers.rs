//! Tracks a stream engine's checkpoint barriers, and the transactions that the sink has prepared at them.
//!
//! As in Flink's two-phase commit sink, a barrier prepares the open transaction. The notification that a checkpoint has
//! completed *covers* the transactions of that checkpoint and all earlier ones, which must then be committed.

use std::collections::BTreeMap;

use ratified_protocol::{CheckpointId, TxnId};

use crate::commit::{
    error::RuntimeError,
    policy::{Barrier, BarrierKind},
};

/// The barrier state of one open sink. `T` is the caller's data for committing a prepared transaction.
#[derive(Debug, Clone)]
pub struct Barriers<T> {
    /// The checkpoint of the last barrier, or the restored checkpoint before the first barrier.
    newest: Option<CheckpointId>,
    is_final: bool,
    max_prepared: usize,
    /// The transactions that no completed checkpoint covers yet, each with the checkpoint it was prepared for.
    prepared: BTreeMap<TxnId, (CheckpointId, T)>,
}

impl<T> Barriers<T> {
    /// Creates the state of a sink that has just restored `checkpoint`, or started without one.
    pub fn restored(checkpoint: Option<CheckpointId>, max_prepared: usize) -> Self {
        Self { newest: checkpoint, is_final: false, max_prepared, prepared: BTreeMap::new() }
    }

    /// Checks that a record may be written.
    ///
    /// # Errors
    /// [`RuntimeError::AfterFinal`] after the final barrier, and [`RuntimeError::TooManyPrepared`] while `max_prepared`
    /// transactions are waiting for their checkpoints.
    pub fn check_write(&self) -> Result<(), RuntimeError> {
        if self.is_final {
            return Err(RuntimeError::AfterFinal);
        }
        let prepared = self.prepared.len();
        if prepared >= self.max_prepared {
            return Err(RuntimeError::TooManyPrepared { prepared });
        }
        Ok(())
    }

    /// Checks that `barrier` may be the next barrier.
    ///
    /// # Errors
    /// [`RuntimeError::BarrierOutOfOrder`] unless its checkpoint is newer than the last one, and
    /// [`RuntimeError::AfterFinal`] after the final barrier.
    pub fn check_barrier(&self, barrier: Barrier) -> Result<(), RuntimeError> {
        if let Some(last) = self.newest
            && barrier.checkpoint <= last
        {
            return Err(RuntimeError::BarrierOutOfOrder { last, given: barrier.checkpoint });
        }
        if self.is_final {
            return Err(RuntimeError::AfterFinal);
        }
        Ok(())
    }

    /// Records that the transaction `id` is prepared for `checkpoint`.
    pub fn record_prepared(&mut self, id: TxnId, checkpoint: CheckpointId, commit: T) {
        self.prepared.insert(id, (checkpoint, commit));
    }

    /// Returns the transactions that no completed checkpoint covers yet, oldest first. A snapshot must list these, and
    /// also the covered transactions whose commits are unfinished, whether or not they are decided.
    pub fn uncovered(&self) -> impl Iterator<Item = &T> {
        self.prepared.values().map(|(_, commit)| commit)
    }

    /// Records that the sink has processed `barrier`.
    pub fn record_barrier(&mut self, barrier: Barrier) {
        self.newest = Some(barrier.checkpoint);
        self.is_final = barrier.kind == BarrierKind::Final;
    }

    /// Removes and returns the transactions that `checkpoint` covers, oldest first. The caller must commit them.
    ///
    /// A late or repeated notification returns nothing. The next notification makes up for a lost one.
    pub fn take_covered(&mut self, checkpoint: CheckpointId) -> Vec<T> {
        let (covered, later): (BTreeMap<_, _>, _) = std::mem::take(&mut self.prepared)
            .into_iter()
            .partition(|(_, (prepared_for, _))| *prepared_for <= checkpoint);
        self.prepared = later;
        covered.into_values().map(|(_, commit)| commit).collect()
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
            barriers.record_prepared(id(number), CheckpointId::new(u64::from(number)), number);
            barriers.record_barrier(Barrier::checkpoint(CheckpointId::new(u64::from(number))));
        }
        barriers
    }

    #[test]
    fn a_completed_checkpoint_returns_its_own_and_earlier_transactions_once_oldest_first() {
        let mut barriers = three_prepared();
        assert_eq!(barriers.take_covered(CheckpointId::new(2)), [1, 2]);
        assert!(barriers.uncovered().eq([&3]), "a snapshot must still list transaction 3");
        assert_eq!(barriers.take_covered(CheckpointId::new(2)), [0; 0]);
        assert_eq!(barriers.take_covered(CheckpointId::new(1)), [0; 0], "a late notification covers nothing");
        assert_eq!(barriers.take_covered(CheckpointId::new(9)), [3]);
    }

    #[test]
    fn writes_fail_at_max_prepared_until_a_checkpoint_completes() {
        let mut barriers = three_prepared();
        assert!(matches!(barriers.check_write(), Err(RuntimeError::TooManyPrepared { prepared: 3 })));
        barriers.take_covered(CheckpointId::new(1));
        assert!(barriers.check_write().is_ok());
    }

    #[test]
    fn barriers_must_increase_and_nothing_may_follow_the_final_one() {
        let mut barriers = Barriers::<u8>::restored(Some(CheckpointId::new(4)), 3);
        let error = barriers.check_barrier(Barrier::checkpoint(CheckpointId::new(4))).unwrap_err();
        assert_eq!(error.to_string(), "checkpoint 4 is not newer than 4");
        barriers.record_barrier(Barrier::last(CheckpointId::new(5)));
        assert!(matches!(barriers.check_write(), Err(RuntimeError::AfterFinal)));
        assert!(matches!(
            barriers.check_barrier(Barrier::checkpoint(CheckpointId::new(6))),
            Err(RuntimeError::AfterFinal)
        ));
    }
}
