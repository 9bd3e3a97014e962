//! A partition at the node that has claimed it, from the load record on.

use std::time::Duration;

use ratified_cluster::{
    Log,
    compaction::{CompactionThresholds, FinishedCompaction},
    etcd::{Revision, TxnResponse},
    log::{AppendBatch, Appended, Loaded},
    machine::{Driver, Machine, Progress},
    ownership::{ConfirmOwnership, FencingToken},
    schema::Batch,
};
use ratified_protocol::ClientName;

use super::{
    state_machine::{Call, Response, StateMachine, StepResult},
    task::{AnyDriver, TaskKind},
};
use crate::faults::{Defect, EarlyTruncation, truncation_txn};

/// How long a machine is patient.
pub(crate) const MACHINE_TIMEOUT: Duration = Duration::from_millis(600);
/// A batch of more is written in parts.
const MAX_ENTRY_BYTES: usize = 150;
/// The same, so that nearly every batch is.
const FEW_ENTRY_BYTES: usize = 70;
const LIMITS: CompactionThresholds = CompactionThresholds { bytes: 400, entries: 5 };

/// An answer that waits until it may be told.
struct Staged {
    ticket: u64,
    response: Response,
    /// The step that has made it.
    step: u64,
    after: u64,
    may_change: bool,
}

/// An append that is under way.
struct UnderWay {
    machine: AppendBatch,
    batch: Batch,
    /// How many steps there were when it began.
    steps: u64,
}

pub(crate) struct OwnershipTerm {
    pub(crate) token: FencingToken,
    log: Log,
    state_machine: StateMachine,
    defect: Option<Defect>,
    /// Whether the load record has landed.
    pub(crate) is_serving: bool,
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
pub(crate) struct OwnerRequest<'a> {
    pub(crate) ticket: u64,
    pub(crate) client: Option<&'a ClientName>,
    pub(crate) call: &'a Call,
    /// The load that the caller knows of the partition.
    pub(crate) known_load: Option<u64>,
}

impl OwnershipTerm {
    pub(crate) fn new(hold: FencingToken, loaded: Loaded, fault: Option<Defect>) -> Self {
        let mut engine = StateMachine::new(loaded.records, hold.claim().loads);
        engine.record_load();
        let synced = engine.next_batch - 1;
        let is_open = fault == Some(Defect::ServesBeforeLoadRecord);
        let (append, confirms, folds, staged) = (None, None, false, Vec::new());
        let log = loaded.log;
        Self {
            token: hold,
            log,
            state_machine: engine,
            defect: fault,
            is_serving: is_open,
            steps: 0,
            synced,
            proven: 0,
            append,
            confirms,
            folds,
            staged,
        }
    }

    pub(crate) fn handle_request(&mut self, asked: &OwnerRequest<'_>) {
        self.steps += 1;
        let (ticket, step) = (asked.ticket, self.steps);
        if asked.known_load.is_some_and(|known| !self.state_machine.has_load(known)) {
            let after = self.state_machine.newest_batch();
            self.staged.push(Staged { ticket, response: Response::StoreChanged, step, after, may_change: true });
            return;
        }
        let StepResult { response: told, required_batch: after, needs_confirmation: may_change } =
            self.state_machine.step(asked.client, asked.call, self.defect);
        self.staged.push(Staged { ticket, response: told, step, after, may_change });
    }

    /// The answers that may be told by now.
    pub(crate) fn take_ready_responses(&mut self) -> Vec<(u64, Response)> {
        let (synced, proven) = (self.synced, self.proven);
        let is_due = |one: &Staged| one.after <= synced && (!one.may_change || one.step <= proven);
        let (due, rest) = std::mem::take(&mut self.staged).into_iter().partition(is_due);
        self.staged = rest;
        due.into_iter().map(|one| (one.ticket, one.response)).collect()
    }

    /// Who waits, when the partition is given up.
    pub(crate) fn waiting_tickets(&self) -> impl Iterator<Item = u64> {
        self.staged.iter().map(|one| one.ticket)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.is_serving
            && self.append.is_none()
            && !self.folds
            && self.staged.is_empty()
            && self.state_machine.pending_changes.is_empty()
    }

    /// What is to be begun.
    pub(crate) fn start_tasks(&mut self) -> Vec<(TaskKind, Box<dyn AnyDriver>)> {
        let mut begun: Vec<(TaskKind, Box<dyn AnyDriver>)> = Vec::new();
        let may_append = self.append.is_none()
            && !self.state_machine.pending_changes.is_empty()
            && !self.log.must_wait_for_compaction(&LIMITS);
        if may_append {
            let (number, changes) = self.state_machine.take_batch();
            let batch = Batch { number, changes };
            let is_cut = self.defect == Some(Defect::LoadsIncompleteBatch);
            let max_bytes = if is_cut { FEW_ENTRY_BYTES } else { MAX_ENTRY_BYTES };
            let machine = self.log.append(self.token.clone(), batch.clone(), max_bytes).unwrap();
            begun.push((TaskKind::Append, Box::new(Driver::new(machine.clone(), MACHINE_TIMEOUT))));
            self.append = Some(UnderWay { machine, batch, steps: self.steps });
        }
        if !self.folds
            && self.log.needs_compaction(&LIMITS)
            && let Some(machine) = self.fold()
        {
            self.folds = true;
            begun.push((TaskKind::Compact, machine));
        }
        let wants_proof = self.staged.iter().any(|one| one.may_change && one.step > self.proven);
        if wants_proof && self.append.is_none() && self.confirms.is_none() {
            self.confirms = Some(self.steps);
            begun.push((
                TaskKind::Confirm,
                Box::new(Driver::new(ConfirmOwnership::new(self.token.clone()), MACHINE_TIMEOUT)),
            ));
        }
        begun
    }

    fn fold(&self) -> Option<Box<dyn AnyDriver>> {
        let mut log = self.log.clone();
        if let Some(append) = self.append.as_ref().filter(|_| self.defect == Some(Defect::CompactsUnacknowledged)) {
            log.finish_append(pretend(append.machine.clone()));
        }
        let folding = log.start_compaction(self.token.clone())?;
        if self.defect == Some(Defect::TruncatesEarly) {
            let cut = Some(truncation_txn(&self.token, log.next()));
            return Some(Box::new(Driver::new(
                EarlyTruncation { truncation: cut, compaction: folding },
                MACHINE_TIMEOUT,
            )));
        }
        Some(Box::new(Driver::new(folding, MACHINE_TIMEOUT)))
    }

    pub(crate) fn on_appended(&mut self, appended: Appended) {
        self.log.finish_append(appended);
        let Some(append) = self.append.take() else { return };
        self.synced = append.batch.number;
        let steps = if self.defect == Some(Defect::ConfirmsByEarlierAppend) { self.steps } else { append.steps };
        self.proven = self.proven.max(steps);
        self.is_serving = true;
    }

    pub(crate) fn on_compacted(&mut self, folded: FinishedCompaction) {
        self.folds = false;
        self.log.finish_compaction(folded);
    }

    pub(crate) fn on_confirmed(&mut self) {
        self.proven = self.proven.max(self.confirms.take().unwrap_or_default());
    }

    /// Goes on after an append without an answer, as no node may; whether it does.
    pub(crate) fn ignore_append_timeout(&mut self) -> bool {
        match self.defect {
            Some(Defect::SeqReused) => {
                let Some(append) = self.append.take() else { return false };
                self.state_machine.next_batch = append.batch.number;
                for change in append.batch.changes {
                    self.state_machine.pending_changes.entry(change.key).or_insert(change.value);
                }
                true
            }
            Some(Defect::SeqSkipped) => {
                let Some(append) = &self.append else { return false };
                let appended = pretend(append.machine.clone());
                self.on_appended(appended);
                true
            }
            _ => false,
        }
    }
}

/// What an append comes to if all of it lands.
fn pretend(mut machine: AppendBatch) -> Appended {
    loop {
        let answer = TxnResponse { revision: Revision(0), succeeded: true, results: Vec::new() };
        if let Progress::Done(appended) = machine.answer(answer).unwrap() {
            return appended;
        }
    }
}
