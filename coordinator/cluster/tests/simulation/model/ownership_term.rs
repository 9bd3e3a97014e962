//! An *ownership term*: the period in which one simulated node serves one partition. It starts when the node has loaded
//! the partition's data from etcd, and ends when the node releases the partition.
//!
//! 1. The owner appends its *load number*, an owner epoch like a Raft term, to the partition's log in etcd. It starts
//!    to serve once that append is durable.
//! 2. It applies each request to the in-memory state machine, and holds the response back.
//! 3. It appends the changes to the log, one batch at a time, and compacts the log when it is long.
//! 4. It returns a response once the batch that the response depends on is durable.
//!
//! Another node may have taken the partition without this one noticing, so a response could be stale. Most responses
//! therefore also wait for *confirmation* that this node was still the owner after the request arrived. etcd accepts an
//! append only from the owner, so any successful append that started after the request confirms it. So does a read of
//! the *claim*, the etcd value that names the owner.
//!
//! A run may enable one `Defect`: a deliberate bug that the simulation must detect. A correct owner has none.

use ratified_cluster::{
    compaction::{CompactionThresholds, FinishedCompaction},
    etcd::{Revision, TxnResponse},
    log::{AppendBatch, Appended, Loaded, Log},
    machine::{Machine, Progress},
    ownership::{ConfirmOwnership, FencingToken},
    schema::Batch,
};
use ratified_protocol::ClientName;

use super::{
    state_machine::{Call, Response, StateMachine, StepResult},
    task::{AnyDriver, TaskKind, new_driver},
};
use crate::faults::{Defect, EarlyTruncation, truncation_txn};

/// The maximum size of a log entry. A larger batch is split into several entries.
const MAX_ENTRY_BYTES: usize = 150;
/// A smaller maximum for the defect `LoadsIncompleteBatch`, so that nearly every batch is split.
const SMALL_MAX_ENTRY_BYTES: usize = 70;
const COMPACTION_THRESHOLDS: CompactionThresholds = CompactionThresholds { bytes: 400, entries: 5 };

/// A response that is held back until it is safe to return.
struct PendingResponse {
    /// The request's id, which matches the reply to it.
    ticket: u64,
    response: Response,
    /// The position of the request among this term's requests, counted from 1.
    request_number: u64,
    /// The batch that must be durable first.
    required_batch: u64,
    needs_confirmation: bool,
}

/// An append that has started and not finished.
struct RunningAppend {
    /// A copy of the append operation in its initial state. Planted defects use it to fake the append's success.
    machine: AppendBatch,
    batch: Batch,
    /// The number of requests handled before the append started. Its success confirms ownership for those.
    request_count: u64,
}

pub(crate) struct OwnershipTerm {
    pub(crate) token: FencingToken,
    log: Log,
    state_machine: StateMachine,
    defect: Option<Defect>,
    /// Whether the term accepts requests, which it does once its load number is durable.
    pub(crate) is_serving: bool,
    /// The number of requests handled so far.
    request_count: u64,
    /// The number of the newest durable batch.
    durable_batch: u64,
    /// Ownership is confirmed for all requests up to this number.
    confirmed_requests: u64,
    running_append: Option<RunningAppend>,
    /// The number of requests that the running read of the claim will confirm, or `None` if no such read is running.
    running_confirmation: Option<u64>,
    is_compacting: bool,
    pending_responses: Vec<PendingResponse>,
}

/// A user's request as the owner receives it.
pub(crate) struct OwnerRequest<'a> {
    /// The request's id, which matches the reply to it.
    pub(crate) ticket: u64,
    /// `None` for a call that spans all clients.
    pub(crate) client: Option<&'a ClientName>,
    pub(crate) call: &'a Call,
    /// The highest load number that the caller has seen for this partition, if any.
    pub(crate) known_load: Option<u64>,
}

impl OwnershipTerm {
    pub(crate) fn new(token: FencingToken, loaded: Loaded, defect: Option<Defect>) -> Self {
        // `load_count` is this owner's load number. `record_load` queues it as the first change to append.
        let mut state_machine = StateMachine::new(loaded.records, token.claim().load_count);
        state_machine.record_load();
        // Every batch that was loaded from etcd is durable.
        let durable_batch = state_machine.next_batch - 1;
        Self {
            token,
            log: loaded.log,
            state_machine,
            defect,
            is_serving: defect == Some(Defect::ServesBeforeLoadRecord),
            request_count: 0,
            durable_batch,
            confirmed_requests: 0,
            running_append: None,
            running_confirmation: None,
            is_compacting: false,
            pending_responses: Vec::new(),
        }
    }

    /// Applies a request to the state machine, and holds its response back.
    pub(crate) fn handle_request(&mut self, request: &OwnerRequest<'_>) {
        self.request_count += 1;
        // A caller sends back the highest load number that it has seen. Each owner stores its number before it serves,
        // so an unknown number has two explanations. Either etcd lost data, which `StoreChanged` reports. Or the number
        // is that of a newer owner, which has fenced this one. The response waits for confirmation, which fails in the
        // second case, so the caller gets `StoreChanged` only after a real loss.
        let is_unknown_load = request.known_load.is_some_and(|load| !self.state_machine.has_load(load));
        let StepResult { response, required_batch, needs_confirmation } = if is_unknown_load {
            let required_batch = self.state_machine.newest_batch();
            StepResult { response: Response::StoreChanged, required_batch, needs_confirmation: true }
        } else {
            self.state_machine.step(request.client, request.call, self.defect)
        };
        self.pending_responses.push(PendingResponse {
            ticket: request.ticket,
            response,
            request_number: self.request_count,
            required_batch,
            needs_confirmation,
        });
    }

    /// Removes and returns the responses that are safe to return, each with its ticket.
    pub(crate) fn take_ready_responses(&mut self) -> Vec<(u64, Response)> {
        let pending_responses = std::mem::take(&mut self.pending_responses);
        let is_ready = |pending: &PendingResponse| {
            pending.required_batch <= self.durable_batch && !self.awaits_confirmation(pending)
        };
        let (ready, waiting) = pending_responses.into_iter().partition(is_ready);
        self.pending_responses = waiting;
        ready.into_iter().map(|pending| (pending.ticket, pending.response)).collect()
    }

    fn awaits_confirmation(&self, pending: &PendingResponse) -> bool {
        pending.needs_confirmation && pending.request_number > self.confirmed_requests
    }

    /// Returns the tickets of the requests whose responses are still held back.
    pub(crate) fn waiting_tickets(&self) -> impl Iterator<Item = u64> {
        self.pending_responses.iter().map(|pending| pending.ticket)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.is_serving
            && self.running_append.is_none()
            && !self.is_compacting
            && self.pending_responses.is_empty()
            && self.state_machine.pending_changes.is_empty()
    }

    /// Returns the etcd operations that are due (append, compaction, confirmation), and marks them as running. The
    /// caller in `node.rs` runs them, and reports their success to the `on_` methods below.
    pub(crate) fn start_tasks(&mut self) -> Vec<(TaskKind, Box<dyn AnyDriver>)> {
        let mut tasks = Vec::new();
        // Append the pending changes as one batch, unless an append is running or the log is too long.
        let may_append = self.running_append.is_none()
            && !self.state_machine.pending_changes.is_empty()
            && !self.log.must_wait_for_compaction(&COMPACTION_THRESHOLDS);
        if may_append {
            let (number, changes) = self.state_machine.take_batch();
            let batch = Batch { number, changes };
            let max_entry_bytes = match self.defect {
                Some(Defect::LoadsIncompleteBatch) => SMALL_MAX_ENTRY_BYTES,
                _ => MAX_ENTRY_BYTES,
            };
            let machine = self.log.append(self.token.clone(), batch.clone(), max_entry_bytes).unwrap();
            tasks.push((TaskKind::Append, new_driver(machine.clone())));
            self.running_append = Some(RunningAppend { machine, batch, request_count: self.request_count });
        }

        // Compact the log once it reaches a threshold.
        if !self.is_compacting
            && self.log.needs_compaction(&COMPACTION_THRESHOLDS)
            && let Some(driver) = self.compaction_driver()
        {
            self.is_compacting = true;
            tasks.push((TaskKind::Compact, driver));
        }

        // An append also confirms ownership, so the claim is read only while no append is running.
        let needs_confirmation = self.pending_responses.iter().any(|pending| self.awaits_confirmation(pending));
        if needs_confirmation && self.running_append.is_none() && self.running_confirmation.is_none() {
            self.running_confirmation = Some(self.request_count);
            tasks.push((TaskKind::Confirm, new_driver(ConfirmOwnership::new(self.token.clone()))));
        }
        tasks
    }

    /// Returns the driver of a new compaction, or `None` if every batch is already compacted.
    fn compaction_driver(&self) -> Option<Box<dyn AnyDriver>> {
        let mut log = self.log.clone();
        // This planted defect treats the running append as finished, so it compacts changes that may never be durable.
        if self.defect == Some(Defect::CompactsUnacknowledged)
            && let Some(append) = &self.running_append
        {
            log.finish_append(fake_success(append.machine.clone()));
        }
        let compaction = log.start_compaction(self.token.clone())?;
        // This planted defect truncates the log first, so a crash loses the records that were not yet compacted.
        if self.defect == Some(Defect::TruncatesEarly) {
            let truncation = Some(truncation_txn(&self.token, log.next()));
            return Some(new_driver(EarlyTruncation { truncation, compaction }));
        }
        Some(new_driver(compaction))
    }

    pub(crate) fn on_appended(&mut self, appended: Appended) {
        self.log.finish_append(appended);
        let Some(append) = self.running_append.take() else { return };
        self.durable_batch = append.batch.number;
        // The append proves ownership only for the requests that arrived before it started. The planted defect also
        // confirms later ones, although the node may have been fenced before they arrived.
        let confirmed = match self.defect {
            Some(Defect::ConfirmsByEarlierAppend) => self.request_count,
            _ => append.request_count,
        };
        self.confirmed_requests = self.confirmed_requests.max(confirmed);
        // The term's first batch contains the load number, so that is durable after any append.
        self.is_serving = true;
    }

    pub(crate) fn on_compacted(&mut self, finished: FinishedCompaction) {
        self.is_compacting = false;
        self.log.finish_compaction(finished);
    }

    pub(crate) fn on_confirmed(&mut self) {
        let confirmed = self.running_confirmation.take().unwrap_or_default();
        self.confirmed_requests = self.confirmed_requests.max(confirmed);
    }

    /// Lets a defective owner guess whether a timed-out append was applied, and returns `true` if it keeps serving.
    /// A correct owner cannot know, so it must release the partition.
    pub(crate) fn ignore_append_timeout(&mut self) -> bool {
        match self.defect {
            Some(Defect::SeqReused) => {
                // Guess that the append failed. Reuse its batch number and its log position, and queue its changes
                // again, except those that a newer change has replaced.
                let Some(append) = self.running_append.take() else { return false };
                self.state_machine.next_batch = append.batch.number;
                for change in append.batch.changes {
                    self.state_machine.pending_changes.entry(change.key).or_insert(change.value);
                }
                true
            }
            Some(Defect::SeqSkipped) => {
                // Guess that the append succeeded, so its responses are released although it may have been lost.
                let Some(append) = &self.running_append else { return false };
                let appended = fake_success(append.machine.clone());
                self.on_appended(appended);
                true
            }
            _ => false,
        }
    }
}

/// Returns the result that an append would have if etcd applied all of its entries, without sending any.
fn fake_success(mut machine: AppendBatch) -> Appended {
    loop {
        // `handle_response` feeds the operation a response to its next etcd request, here always a success.
        let response = TxnResponse { revision: Revision(0), succeeded: true, results: Vec::new() };
        if let Progress::Done(appended) = machine.handle_response(response).unwrap() {
            return appended;
        }
    }
}
