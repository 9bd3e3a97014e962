//! What must hold at each call of the sink: it applies only a reported outcome, never both, and shows no record twice.

use std::collections::BTreeSet;

use ratified_runtime::{Outcome, TxnContext};

use crate::{
    defects::SeededDefect,
    model::{
        sink::{SinkHooks, txn_key},
        world::RECORDS,
    },
};

impl SinkHooks {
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
            world.count("commits repeated");
        }
        if world.defect == SeededDefect::CommitsTwice {
            self.state().memory.with_contents(|contents| {
                let earlier = contents.committed.iter().find(|(known, _)| *known == txn_key(txn)).cloned();
                contents.committed.extend(earlier);
            });
        }
    }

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

    pub(crate) fn check_visible(&self, newest: &TxnContext) {
        let mut seen = BTreeSet::new();
        for record in self.state().memory.visible() {
            if !seen.insert(record) {
                self.world.record_violation(format!("{record:?} is visible twice after {}", newest.txn_id));
            }
            if record.1 >= RECORDS {
                self.world.record_violation(format!("{record:?} of an attempt that was given up is visible"));
            }
        }
    }
}
