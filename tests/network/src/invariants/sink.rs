//! Checks each commit and abort that the SDK performs on the simulated sink. `SinkHooks`, in `model/sink.rs`, calls
//! these methods. A failed check records a violation, which fails the simulation run.
//!
//! - The SDK commits or aborts a transaction in the sink only after the coordinator has reported that outcome.
//!   `world.oracle()` is the record of all reported outcomes.
//! - The sink never receives both a commit and an abort of one transaction.
//! - The sink publishes no record twice.
//! - The sink publishes no record of a *zombie*: a worker that keeps running after its job has failed.

use std::collections::BTreeSet;

use ratified_runtime::{Outcome, TxnContext};

use crate::{
    defects::SeededDefect,
    model::{
        sink::{Record, SinkHooks, txn_key},
        world::RECORDS,
    },
};

impl SinkHooks {
    /// Checks that the coordinator has reported the commit, and that the sink has not aborted the transaction.
    pub(crate) fn before_commit(&self, txn: &TxnContext) {
        let world = &self.world;
        if world.oracle().outcome(&txn_key(txn)) != Some(Outcome::Committed) {
            world.record_violation(format!(
                "sink.commit of {}, of which nobody was told that it is committed",
                txn.txn_id
            ));
        }
        if self.state().aborted.lock().expect("no panic").contains(&txn_key(txn)) {
            world.record_violation(format!("the sink heard both outcomes of {}", txn.txn_id));
        }
        if self.is_committed(txn) {
            // A retried commit is legal. It is counted to prove that the simulation covers it.
            world.count("commits repeated");
        }
        // This is not a check, but a planted defect that `check_visible` must detect. `contents.committed` lists the
        // published transactions with their records. If this commit is a retry, the list already has its entry.
        // Appending a copy publishes those records twice.
        if world.defect == SeededDefect::CommitsTwice {
            self.state().memory.with_contents(|contents| {
                let earlier = contents.committed.iter().find(|(known, _)| *known == txn_key(txn)).cloned();
                contents.committed.extend(earlier);
            });
        }
    }

    /// Checks that the coordinator has reported the abort, and that the sink has not committed the transaction.
    pub(crate) fn before_abort(&self, txn: &TxnContext) {
        let world = &self.world;
        if world.oracle().outcome(&txn_key(txn)) != Some(Outcome::Aborted) {
            world
                .record_violation(format!("sink.abort of {}, of which nobody was told that it is aborted", txn.txn_id));
        }
        self.state().aborted.lock().expect("no panic").insert(txn_key(txn));
        world.trace(format!("sink aborts {}", world.short_id(txn.txn_id)));
        if self.is_committed(txn) {
            world.record_violation(format!("the sink heard both outcomes of {}", txn.txn_id));
        }
    }

    /// Checks all published records, after the sink has published those of `last_txn`.
    pub(crate) fn check_visible(&self, last_txn: &TxnContext) {
        let mut seen = BTreeSet::new();
        for record in self.state().memory.visible() {
            if !seen.insert(record) {
                self.world.record_violation(format!("{record:?} is visible twice after {}", last_txn.txn_id));
            }
            let Record(_, offset) = record;
            // The source has the offsets `0..RECORDS`. Zombies write a higher one on purpose, so that their records can
            // be recognized here.
            if offset >= RECORDS {
                self.world.record_violation(format!("{record:?} of an attempt that was given up is visible"));
            }
        }
    }
}
