//! The jobs' sink: a [`MemorySink`] that outlives every host, with hooks that delay and fail its calls.
//!
//! The sink stages a transaction's records when the job writes them, and publishes them at the commit. The hooks also
//! run the checks of `invariants/sink.rs`.

use std::{collections::BTreeSet, sync::Mutex};

use async_trait::async_trait;
use ratified_runtime::{
    SinkError, TxnContext,
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};

use super::world::World;
use crate::{
    defects::SeededDefect,
    faults::{bad_records, bad_records::RejectionPoint},
    invariants::responses::TxnKey,
};

/// The bound of the random delay before and after a call takes effect, in simulated milliseconds.
const MAX_DELAY_MS: u64 = 12;

/// A record: the name of its job, and its offset in that job's source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record(pub &'static str, pub u64);

/// The durable state of a sink.
#[derive(Debug, Default)]
pub struct SinkState {
    pub(crate) memory: MemorySink<Record>,
    /// The transactions that the sink has aborted, none of which it may commit later.
    pub(crate) aborted: Mutex<BTreeSet<TxnKey>>,
}

impl SinkState {
    /// Returns the offsets of a job's published records, in ascending order.
    pub fn visible_offsets(&self, job: &str) -> Vec<u64> {
        let records = self.memory.visible().into_iter();
        let mut offsets: Vec<_> =
            records.filter(|Record(owner, _)| *owner == job).map(|Record(_, offset)| offset).collect();
        offsets.sort_unstable();
        offsets
    }
}

/// Returns the sink that receives the output of all jobs.
pub fn output_sink(world: &World) -> MemorySink<Record> {
    SinkHooks { world: world.clone(), is_dead_letters: false }.into_sink()
}

/// Returns the separate sink for dead letters, which fails independently.
pub fn dead_letter_sink(world: &World) -> MemorySink<Record> {
    SinkHooks { world: world.clone(), is_dead_letters: true }.into_sink()
}

/// The hooks of one of the two sinks: the output sink, or the one for dead letters, which are rejected records.
pub(crate) struct SinkHooks {
    pub(crate) world: World,
    is_dead_letters: bool,
}

pub(crate) fn txn_key(txn: &TxnContext) -> TxnKey {
    (txn.client.clone(), txn.txn_id)
}

/// `before` and `after` run around each call of the sink. Each adds a random delay and may inject an error, so a failed
/// call may or may not have taken effect.
#[async_trait]
impl MemoryHooks<Record> for SinkHooks {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        let world = &self.world;
        world.sleep_up_to(MAX_DELAY_MS).await;
        if world.draw_fault_one_in(25) {
            world.count("sink failures");
            // A determinate error says that the call had no effect. An indeterminate one leaves that open.
            return Err(if world.random_below(2) == 0 {
                SinkError::determinate("not now")
            } else {
                SinkError::indeterminate("lost")
            });
        }
        match (call.method, call.txn) {
            (SinkMethod::Write | SinkMethod::PreCommit, Some(txn)) => self.allow_late_staging(txn),
            (SinkMethod::Commit, Some(txn)) => self.before_commit(txn),
            (SinkMethod::Abort, Some(txn)) => self.before_abort(txn),
            _ => {}
        }
        Ok(())
    }

    fn check_records(&self, call: SinkCall<'_>, records: &[Record]) -> Result<(), SinkError> {
        let rejection_point =
            if call.method == SinkMethod::Write { RejectionPoint::AtWrite } else { RejectionPoint::AtPreCommit };
        bad_records::reject_forbidden(&self.world, rejection_point, records)
    }

    async fn after(&self, call: SinkCall<'_>, error: Option<&SinkError>) -> Result<(), SinkError> {
        let world = &self.world;
        match (call.method, call.txn, error) {
            (SinkMethod::PreCommit, Some(txn), None) => self.after_staging(txn),
            (SinkMethod::Commit, Some(txn), None) => {
                world.trace(format!("sink commits {}", world.short_id(txn.txn_id)));
                self.check_visible(txn);
            }
            // `error` comes from the sink itself, not from an injected fault. A decided commit must never fail there.
            (SinkMethod::Commit, Some(txn), Some(error)) => {
                world.record_violation(format!("{} is committed, but the sink cannot publish it: {error}", txn.txn_id));
            }
            _ => {}
        }
        world.sleep_up_to(MAX_DELAY_MS).await;
        if world.draw_fault_one_in(25) {
            world.count("sink answers lost");
            return Err(SinkError::indeterminate("the answer is lost"));
        }
        Ok(())
    }
}

impl SinkHooks {
    fn into_sink(self) -> MemorySink<Record> {
        // The clone shares its contents with the original. A job can store a *claim* in a sink, to mark the destination
        // as its own. `store_claims(false)` simulates a sink without that feature.
        self.state().memory.clone().store_claims(false).hooks(self)
    }

    pub(crate) fn state(&self) -> &SinkState {
        if self.is_dead_letters { self.world.dead_letters() } else { self.world.sink() }
    }

    pub(crate) fn is_committed(&self, txn: &TxnContext) -> bool {
        self.state().memory.with_contents(|contents| contents.is_committed(txn))
    }

    /// Makes sure that the transaction has an entry for staged records, even if it was already aborted. A fenced writer
    /// can then still stage records, as it can in a real sink without fencing.
    fn allow_late_staging(&self, txn: &TxnContext) {
        self.state().memory.with_contents(|contents| {
            contents.staged.entry(txn_key(txn)).or_default();
        });
    }

    fn after_staging(&self, txn: &TxnContext) {
        let world = &self.world;
        let memory = &self.state().memory;
        let records = memory.with_contents(|contents| contents.staged[&txn_key(txn)].clone());
        world.trace(format!("sink stages {} records of {}", records.len(), world.short_id(txn.txn_id)));
        // This planted defect publishes the records before the commit, which leads to duplicates.
        if world.defect == SeededDefect::PublishesStaged {
            memory.with_contents(|contents| contents.committed.push((txn_key(txn), records)));
            self.check_visible(txn);
        }
    }
}
