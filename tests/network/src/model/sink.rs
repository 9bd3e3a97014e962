//! The jobs' sink: a [`MemorySink`] that outlives every host, with hooks that delay and fail its calls and report
//! violations.

use std::{collections::BTreeSet, sync::Mutex};

use async_trait::async_trait;
use ratified_runtime::{
    SinkError, TxnContext,
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};

use super::world::World;
use crate::{
    defects::Mistake,
    faults::{bad_records, bad_records::Report},
    invariants::responses::Key,
};

/// Longest a call of the sink takes, in simulated milliseconds.
const CALL_MS: u64 = 12;

/// One record: the job it is of, and its place in that job's source.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record(pub &'static str, pub u64);

/// What is durable in a sink.
#[derive(Debug, Default)]
pub struct SinkState {
    pub(crate) memory: MemorySink<Record>,
    pub(crate) aborted: Mutex<BTreeSet<Key>>,
}

impl SinkState {
    /// The places of a job's visible records, ascending.
    pub fn visible(&self, job: &str) -> Vec<u64> {
        let records = self.memory.visible().into_iter();
        let mut places: Vec<_> =
            records.filter(|Record(owner, _)| *owner == job).map(|Record(_, place)| place).collect();
        places.sort_unstable();
        places
    }
}

/// The sink of all jobs' output.
pub fn output(world: &World) -> MemorySink<Record> {
    Faults { world: world.clone(), is_dead_letters: false }.into_sink()
}

/// A separate sink for dead letters, which fails independently.
pub fn dead_letters(world: &World) -> MemorySink<Record> {
    Faults { world: world.clone(), is_dead_letters: true }.into_sink()
}

pub(crate) struct Faults {
    pub(crate) world: World,
    is_dead_letters: bool,
}

pub(crate) fn key(txn: &TxnContext) -> Key {
    (txn.client.clone(), txn.txn_id)
}

/// A call takes effect at some moment within its duration, and can fail before or after that.
#[async_trait]
impl MemoryHooks<Record> for Faults {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        let world = &self.world;
        world.linger(CALL_MS).await;
        if world.mischief(25) {
            world.count("sink failures");
            return Err(if world.roll(2) == 0 {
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
        let report = if call.method == SinkMethod::Write { Report::AtWrite } else { Report::AtPreCommit };
        bad_records::check(&self.world, report, records)
    }

    async fn after(&self, call: SinkCall<'_>, error: Option<&SinkError>) -> Result<(), SinkError> {
        let world = &self.world;
        match (call.method, call.txn, error) {
            (SinkMethod::PreCommit, Some(txn), None) => self.after_staging(txn),
            (SinkMethod::Commit, Some(txn), None) => {
                world.note(format!("sink commits {}", world.name(txn.txn_id)));
                self.check_visible(txn);
            }
            (SinkMethod::Commit, Some(txn), Some(error)) => {
                world.violate(format!("{} is committed, but the sink cannot publish it: {error}", txn.txn_id));
            }
            _ => {}
        }
        world.linger(CALL_MS).await;
        if world.mischief(25) {
            world.count("sink answers lost");
            return Err(SinkError::indeterminate("the answer is lost"));
        }
        Ok(())
    }
}

impl Faults {
    fn into_sink(self) -> MemorySink<Record> {
        self.state().memory.clone().store_claims(false).hooks(self)
    }

    pub(crate) fn state(&self) -> &SinkState {
        if self.is_dead_letters { self.world.dead_letters() } else { self.world.sink() }
    }

    pub(crate) fn is_committed(&self, txn: &TxnContext) -> bool {
        self.state().memory.with_contents(|contents| contents.is_committed(txn))
    }

    /// This sink does not fence: a replaced writer can stage a transaction again after its abort.
    fn allow_late_staging(&self, txn: &TxnContext) {
        self.state().memory.with_contents(|contents| {
            contents.staged.entry(key(txn)).or_default();
        });
    }

    fn after_staging(&self, txn: &TxnContext) {
        let world = &self.world;
        let memory = &self.state().memory;
        let records = memory.with_contents(|contents| contents.staged[&key(txn)].clone());
        world.note(format!("sink stages {} records of {}", records.len(), world.name(txn.txn_id)));
        if world.mistake == Mistake::ShowsStaged {
            memory.with_contents(|contents| contents.committed.push((key(txn), records)));
            self.check_visible(txn);
        }
    }
}
