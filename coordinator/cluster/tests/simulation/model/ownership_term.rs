//! A partition at the node that has claimed it, from the load record on.

use std::time::Duration;

use ratified_cluster::{
    Log,
    compaction::{FoldLimits, Folded},
    etcd::{Answer, Revision},
    log::{Appended, Appending, Loaded},
    machine::{Exchange, Machine, Progress},
    ownership::{Confirming, Hold},
    schema::Batch,
};
use ratified_protocol::ClientName;

use super::{
    state_machine::{Call, Engine, Stepped, Told},
    task::{Driven, Work},
};
use crate::faults::{CutsFirst, Fault, cut};

/// How long a machine is patient.
pub(crate) const PATIENCE: Duration = Duration::from_millis(600);
/// A batch of more is written in parts.
const MAX_ENTRY_BYTES: usize = 150;
/// The same, so that nearly every batch is.
const FEW_ENTRY_BYTES: usize = 70;
const LIMITS: FoldLimits = FoldLimits { bytes: 400, entries: 5 };

/// An answer that waits until it may be told.
struct Staged {
    ticket: u64,
    told: Told,
    /// The step that has made it.
    step: u64,
    after: u64,
    may_change: bool,
}

/// An append that is under way.
struct UnderWay {
    machine: Appending,
    batch: Batch,
    /// How many steps there were when it began.
    steps: u64,
}

pub(crate) struct Tenure {
    pub(crate) hold: Hold,
    log: Log,
    engine: Engine,
    fault: Option<Fault>,
    /// Whether the load record has landed.
    pub(crate) is_open: bool,
    steps: u64,
    /// The newest batch that has landed.
    synced: u64,
    /// What was stepped until then is proven to be the present.
    proven: u64,
    append: Option<UnderWay>,
    confirms: Option<u64>,
    folds: bool,
    staged: Vec<Staged>,
}

/// What was asked for.
pub(crate) struct Asked<'a> {
    pub(crate) ticket: u64,
    pub(crate) client: Option<&'a ClientName>,
    pub(crate) call: &'a Call,
    /// The load that the caller knows of the partition.
    pub(crate) known: Option<u64>,
}

impl Tenure {
    pub(crate) fn new(hold: Hold, loaded: Loaded, fault: Option<Fault>) -> Self {
        let mut engine = Engine::new(loaded.records, hold.claim().loads);
        engine.note_load();
        let synced = engine.batch - 1;
        let is_open = fault == Some(Fault::ServesBeforeLoadRecord);
        let (append, confirms, folds, staged) = (None, None, false, Vec::new());
        let log = loaded.log;
        Self { hold, log, engine, fault, is_open, steps: 0, synced, proven: 0, append, confirms, folds, staged }
    }

    pub(crate) fn ask(&mut self, asked: &Asked<'_>) {
        self.steps += 1;
        let (ticket, step) = (asked.ticket, self.steps);
        if asked.known.is_some_and(|known| !self.engine.knows_load(known)) {
            let after = self.engine.newest();
            self.staged.push(Staged { ticket, told: Told::StoreChanged, step, after, may_change: true });
            return;
        }
        let Stepped { told, after, may_change } = self.engine.step(asked.client, asked.call, self.fault);
        self.staged.push(Staged { ticket, told, step, after, may_change });
    }

    /// The answers that may be told by now.
    pub(crate) fn told(&mut self) -> Vec<(u64, Told)> {
        let (synced, proven) = (self.synced, self.proven);
        let is_due = |one: &Staged| one.after <= synced && (!one.may_change || one.step <= proven);
        let (due, rest) = std::mem::take(&mut self.staged).into_iter().partition(is_due);
        self.staged = rest;
        due.into_iter().map(|one| (one.ticket, one.told)).collect()
    }

    /// Who waits, when the partition is given up.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = u64> {
        self.staged.iter().map(|one| one.ticket)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.is_open && self.append.is_none() && !self.folds && self.staged.is_empty() && self.engine.changes.is_empty()
    }

    /// What is to be begun.
    pub(crate) fn begin(&mut self) -> Vec<(Work, Box<dyn Driven>)> {
        let mut begun: Vec<(Work, Box<dyn Driven>)> = Vec::new();
        let may_append = self.append.is_none() && !self.engine.changes.is_empty() && !self.log.must_wait(&LIMITS);
        if may_append {
            let (number, changes) = self.engine.take_batch();
            let batch = Batch { number, changes };
            let is_cut = self.fault == Some(Fault::TakesIncomplete);
            let max_bytes = if is_cut { FEW_ENTRY_BYTES } else { MAX_ENTRY_BYTES };
            let machine = self.log.append(self.hold.clone(), batch.clone(), max_bytes).unwrap();
            begun.push((Work::Append, Box::new(Exchange::new(machine.clone(), PATIENCE))));
            self.append = Some(UnderWay { machine, batch, steps: self.steps });
        }
        if !self.folds
            && self.log.wants_fold(&LIMITS)
            && let Some(machine) = self.fold()
        {
            self.folds = true;
            begun.push((Work::Fold, machine));
        }
        let wants_proof = self.staged.iter().any(|one| one.may_change && one.step > self.proven);
        if wants_proof && self.append.is_none() && self.confirms.is_none() {
            self.confirms = Some(self.steps);
            begun.push((Work::Confirm, Box::new(Exchange::new(Confirming::new(self.hold.clone()), PATIENCE))));
        }
        begun
    }

    fn fold(&self) -> Option<Box<dyn Driven>> {
        let mut log = self.log.clone();
        if let Some(append) = self.append.as_ref().filter(|_| self.fault == Some(Fault::FoldsUnacknowledged)) {
            log.appended(pretend(append.machine.clone()));
        }
        let folding = log.fold(self.hold.clone())?;
        if self.fault == Some(Fault::CutsEarly) {
            let cut = Some(cut(&self.hold, log.next()));
            return Some(Box::new(Exchange::new(CutsFirst { cut, folding }, PATIENCE)));
        }
        Some(Box::new(Exchange::new(folding, PATIENCE)))
    }

    pub(crate) fn appended(&mut self, appended: Appended) {
        self.log.appended(appended);
        let Some(append) = self.append.take() else { return };
        self.synced = append.batch.number;
        let steps = if self.fault == Some(Fault::ProofUnderWay) { self.steps } else { append.steps };
        self.proven = self.proven.max(steps);
        self.is_open = true;
    }

    pub(crate) fn folded(&mut self, folded: Folded) {
        self.folds = false;
        self.log.folded(folded);
    }

    pub(crate) fn confirmed(&mut self) {
        self.proven = self.proven.max(self.confirms.take().unwrap_or_default());
    }

    /// Goes on after an append without an answer, as no node may; whether it does.
    pub(crate) fn overlooks_timeout(&mut self) -> bool {
        match self.fault {
            Some(Fault::SeqReused) => {
                let Some(append) = self.append.take() else { return false };
                self.engine.batch = append.batch.number;
                for change in append.batch.changes {
                    self.engine.changes.entry(change.key).or_insert(change.value);
                }
                true
            }
            Some(Fault::SeqSkipped) => {
                let Some(append) = &self.append else { return false };
                let appended = pretend(append.machine.clone());
                self.appended(appended);
                true
            }
            _ => false,
        }
    }
}

/// What an append comes to if all of it lands.
fn pretend(mut machine: Appending) -> Appended {
    loop {
        let answer = Answer { revision: Revision(0), succeeded: true, results: Vec::new() };
        if let Progress::Done(appended) = machine.answer(answer).unwrap() {
            return appended;
        }
    }
}
