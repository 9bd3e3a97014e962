//! Property tests. They run generated commands (`commands.rs`) against the state machine, and check that:
//!
//! - every step (one request or background sweep) makes only permitted changes (`step_invariants.rs`);
//! - no response contradicts an earlier response or the disk (`oracle.rs`);
//! - an immediate retry of a request changes nothing;
//! - the store recovers from a crash at every batch boundary, however many of the unsynced batches are lost;
//! - in the end, every transaction finishes unless it is PREPARED without a timeout.
//!
//! A `Driver` (`support/mod.rs`) runs the state machine with a manual clock and a disk in memory. A step changes memory
//! only. *Sealing* groups the changes since the last seal into one atomic write batch. *Syncing* makes that batch
//! durable, and *releases* (sends) the responses that waited for it. A crash may lose any number of the newest unsynced
//! batches.

mod commands;
mod oracle;
mod restore;
mod snapshot;
mod step_invariants;

use std::collections::{BTreeMap, BTreeSet};

use proptest::{
    prelude::*,
    strategy::ValueTree,
    test_runner::{Config, TestRunner},
};
use ratified_core::{Effect, Input, Limits, Request, Sweep};
use ratified_protocol::{ClientName, Outcome, TxnState};

use self::{
    commands::{Command, EpochChoice, Op, PARTICIPANTS},
    oracle::{Oracle, RequestInfo},
    snapshot::{Snapshot, TxnKey},
    step_invariants::{ObservedStep, StepInput},
};
use crate::{
    support,
    support::{Driver, WireResponse, client, id, recover, replies, wire_response::id_number},
};

/// Small limits and short retention periods, so that rejections, evictions, expiry and tombstones are frequent.
const LIMITS: Limits = Limits {
    persist_count: 1,
    persist_time_ms: 80,
    min_committed_per_client: 1,
    gc_retention_ms: 10,
    max_outcomes_per_client: 2,
    client_retention_ms: Some(200),
    max_clients: 2,
    max_open_per_client: 3,
    max_unfinished_per_client: 5,
    max_waiting: 2,
    max_audit_records: 10_000,
    audit_retention_ms: 0,
    page: 3,
};

/// How often each kind of response or event has occurred.
type Coverage = BTreeMap<String, usize>;

/// The execution of one test case.
struct Run {
    driver: Driver,
    oracle: Oracle,
    /// The records in memory after the latest step.
    current: Snapshot,
    /// The time at which each transaction should time out. The test computes this independently of the state machine.
    deadlines: BTreeMap<TxnKey, u64>,
    /// The clients for which a `forget` may still be in progress. That operator action reduces a client to a tombstone,
    /// and can take several steps.
    pending_forgets: BTreeSet<ClientName>,
    coverage: Coverage,
}

impl Run {
    fn new() -> Self {
        Self {
            driver: Driver::new(LIMITS),
            oracle: Oracle::default(),
            current: Snapshot::default(),
            deadlines: BTreeMap::new(),
            pending_forgets: BTreeSet::new(),
            coverage: Coverage::new(),
        }
    }

    fn count(&mut self, label: impl Into<String>) {
        *self.coverage.entry(label.into()).or_default() += 1;
    }

    fn apply_all(&mut self, commands: &[Command]) {
        for command in commands {
            self.apply(command);
        }
    }

    fn apply(&mut self, command: &Command) {
        match command {
            Command::Txn { client, id_offset, epoch, op, wait_ms } => {
                self.send_txn_op(client, *id_offset, *epoch, op, *wait_ms)
            }
            Command::Batch { client, epoch, items, ordered } => self.send_batch(client, *epoch, items, *ordered),
            Command::Open { client: name, incarnation, create } => {
                let request = support::open_with(name, *incarnation, *create);
                let info = RequestInfo { incarnation: Some(*incarnation), ..request_info(Some(name)) };
                self.send(request, StepInput::Open(client(name)), info);
            }
            Command::Forget(name) => {
                self.pending_forgets.insert(client(name));
                self.send(support::forget(name), StepInput::Forget(client(name)), request_info(Some(name)));
            }
            Command::ListOutcomes(name) => {
                self.send(support::list_outcomes(name), StepInput::Other, request_info(Some(name)))
            }
            Command::PollDecisions { participant, wait_ms } => {
                self.send_other(support::with_wait(support::poll_decisions(participant, None), *wait_ms));
            }
            Command::PollChecks { wait_ms } => {
                self.send_other(support::with_wait(support::poll_checks("g", None), *wait_ms))
            }
            Command::Retire(participant) => self.send_other(support::retire(participant)),
            Command::Reinstate(participant) => self.send_other(support::reinstate(participant)),
            Command::ListTxns(state) => self.send_other(commands::list_txns_in_state(*state)),
            Command::ListClients => self.send_other(support::list_clients(None, support::page(10, None))),
            // A request with too much work for one step is queued, and each `Sweep::Calls` runs one more page of it.
            // That may complete an earlier `forget`, so the step's checks need to know which clients may become
            // tombstones. If the step does not return `SweepAgain`, the queue is empty and no `forget` remains.
            Command::Sweep(Sweep::Calls) => {
                let effects =
                    self.step(Input::Sweep(Sweep::Calls), &StepInput::PagedRequests(self.pending_forgets.clone()));
                if !effects.contains(&Effect::SweepAgain(Sweep::Calls)) {
                    self.pending_forgets.clear();
                }
            }
            Command::Sweep(sweep) => drop(self.step(Input::Sweep(*sweep), &StepInput::Other)),
            Command::AdvanceTime(ms) => self.driver.advance_time(*ms),
            Command::Seal => self.seal(),
            Command::SyncOne => drop(self.sync_one()),
            Command::Sync => while self.sync_one() {},
            Command::Crash(surviving_batches) => self.crash(*surviving_batches),
            Command::CrashTwice(first, second) => {
                // Simulates a second crash during recovery from the first. The first recovery reads `first` unsynced
                // batches, but makes nothing durable before the second crash. It therefore runs on a clone that is
                // discarded, only for the assertions inside `Driver::crash`.
                self.driver.clone().crash(*first);
                // The real driver takes the second crash, which can keep only batches that survived the first.
                self.crash((*first).min(*second));
                self.count("second crash");
            }
        }
    }

    /// Sends a request that concerns no particular client.
    fn send_other(&mut self, request: Request) {
        self.send(request, StepInput::Other, request_info(None));
    }

    /// Returns the transaction whose number is the client's newest one plus `id_offset`, but at least 1.
    fn txn_key(&self, name: &str, id_offset: i64) -> TxnKey {
        let name = client(name);
        let newest = self.current.clients.get(&name).and_then(|record| record.newest_txn_id);
        let newest = newest.map_or(0, |id| i64::try_from(id_number(&id.to_string())).unwrap());
        (name, id(u64::try_from((newest + id_offset).max(1)).unwrap()))
    }

    /// Returns the epoch to send, or `None` to omit it.
    fn epoch(&self, key: &TxnKey, epoch_choice: EpochChoice) -> Option<u64> {
        let current = self.current.epoch(&key.0);
        match epoch_choice {
            EpochChoice::Current => Some(current),
            EpochChoice::Older => Some(current.saturating_sub(1)),
            EpochChoice::Newer => Some(current + 1),
            EpochChoice::Missing => None,
        }
    }

    fn send_txn_op(&mut self, name: &str, id_offset: i64, epoch_choice: EpochChoice, op: &Op, wait_ms: u64) {
        let key = self.txn_key(name, id_offset);
        let epoch = self.epoch(&key, epoch_choice);
        // The outcome that an `ack` should name. It is arbitrary if the transaction is undecided.
        let decided = self.current.decided(&key).unwrap_or(Outcome::Committed);
        let mut request = op.request(name, id_number(&key.1.to_string()), epoch, decided);
        if op.can_wait() {
            request = support::with_wait(request, wait_ms);
        }
        let info = RequestInfo {
            key: Some(key.clone()),
            is_begin: matches!(op, Op::Begin { .. }),
            ..request_info(Some(name))
        };
        self.send(request, StepInput::Txn { key, op: op.clone(), epoch }, info);
    }

    /// Sends one request with several operations. This kind of batch is unrelated to the write batches.
    fn send_batch(&mut self, name: &str, epoch_choice: EpochChoice, items: &[(i64, Op)], ordered: bool) {
        let epoch = self.epoch(&self.txn_key(name, 0), epoch_choice);
        let keyed: Vec<_> = items.iter().map(|(id_offset, op)| (self.txn_key(name, *id_offset), op.clone())).collect();
        let item = |(key, op): &(TxnKey, Op)| {
            let decided = self.current.decided(key).unwrap_or(Outcome::Committed);
            op.batch_operation(id_number(&key.1.to_string()), epoch, decided)
        };
        let request = support::batch(name, keyed.iter().map(item).collect(), ordered);
        let items = keyed.into_iter().map(|(key, op)| (key.1, op)).collect();
        self.send(request, StepInput::Batch { client: client(name), items, epoch }, request_info(Some(name)));
    }

    /// Runs a request as one step. Checks that a replayed response writes nothing, and that a retry changes nothing.
    fn send(&mut self, request: Request, step_input: StepInput, info: RequestInfo) {
        let ticket = self.driver.next_ticket();
        self.oracle.record_request(ticket, info);
        // The revision counts the steps that changed stored data.
        let revision = self.driver.machine.revision();
        let effects = self.step(Input::Request { ticket, request: request.clone() }, &step_input);
        let own_response = replies(&effects)
            .into_iter()
            .find(|(reply_ticket, _, _)| *reply_ticket == ticket)
            .map(|(_, _, response)| WireResponse::from_response(response));
        if let Some(response) = own_response {
            self.count_response(&response);
            let has_transition = effects.iter().any(|effect| matches!(effect, Effect::Transition(_)));
            // A retry may still write if it finds its transaction timed out or fenced, and aborts it.
            if response.field("replayed") == true && !has_transition {
                assert_eq!(
                    self.driver.machine.revision(),
                    revision,
                    "a replayed request changed stored data: {response:?}"
                );
            }
        }
        // A batch need not be idempotent: a later operation can enable an earlier one that failed.
        if !matches!(step_input, StepInput::Batch { .. }) {
            self.assert_retry_changes_nothing(request);
        }
    }

    /// Counts a rejection by its error code, and a response about a transaction by its summary.
    fn count_response(&mut self, response: &WireResponse) {
        match response.body.get("code") {
            Some(code) => self.count(code.as_str().unwrap().to_owned()),
            None if response.body.get("state").is_some() => self.count(response.summary()),
            None => {}
        }
    }

    /// Retries a request on a copy of the driver, and asserts that the retry changes no record.
    fn assert_retry_changes_nothing(&self, request: Request) {
        let mut copy = self.driver.clone();
        let initial_revision = copy.machine.revision();
        copy.finish_paged_requests();
        if copy.machine.revision() != initial_revision {
            // The requests in progress have finished transactions, so a request that a limit rejected may succeed now.
            // Send it once more before the retry that is checked.
            copy.submit(request.clone());
            copy.finish_paged_requests();
        }
        let revision = copy.machine.revision();
        let records = copy.machine.records();
        copy.submit(request.clone());
        copy.finish_paged_requests();
        assert_eq!(copy.machine.revision(), revision, "a retry raised the revision: {request:?}");
        assert_eq!(copy.machine.records(), records, "a retry changed the records");
    }

    /// Runs one step with all checks, and returns its effects.
    fn step(&mut self, input: Input, step_input: &StepInput) -> Vec<Effect> {
        let effects = self.driver.step(input);
        let after = Snapshot::of(&self.driver.machine.records());
        let before = std::mem::replace(&mut self.current, after);
        ObservedStep {
            step_input,
            before: &before,
            after: &self.current,
            effects: &effects,
            now_ms: self.driver.now_ms,
            uptime_ms: self.driver.machine.uptime().as_millis(),
            limits: LIMITS,
            deadlines: &self.deadlines,
        }
        .check();
        self.update_deadlines(&before, step_input, &effects);
        self.count_removals(&before);
        self.check_released_responses();
        effects
    }

    /// Counts the outcomes that the latest step removed, and whether it reduced a client to a tombstone.
    fn count_removals(&mut self, before: &Snapshot) {
        let removed_outcomes = before.outcomes.keys().filter(|key| !self.current.outcomes.contains_key(key)).count();
        for _ in 0..removed_outcomes {
            self.count("an outcome dropped");
        }
        let tombstones = |snapshot: &Snapshot| snapshot.clients.values().filter(|record| record.forgotten).count();
        if tombstones(&self.current) > tombstones(before) {
            self.count("a client shrunk");
        }
    }

    /// Updates the expected deadlines after a step. A change of state starts a new timeout. A keep-alive extends the
    /// timeout of an OPEN transaction, but never shortens it.
    fn update_deadlines(&mut self, before: &Snapshot, step_input: &StepInput, effects: &[Effect]) {
        let now_ms = self.driver.now_ms;
        // Find the transaction, if any, whose keep-alive succeeded in this step.
        let renewed = match step_input {
            StepInput::Txn { key, op: Op::KeepAlive, .. } => {
                let response = replies(effects)
                    .into_iter()
                    .next_back()
                    .map(|(_, _, response)| WireResponse::from_response(response));
                response.is_some_and(|response| response.summary() == "200 OPEN").then(|| key.clone())
            }
            _ => None,
        };
        self.deadlines.retain(|key, _| self.current.unfinished.contains_key(key));
        for (key, txn) in &self.current.unfinished {
            let timeout = match txn.state {
                TxnState::Open => Some(txn.timeout_ms),
                TxnState::Prepared => txn.prepared_timeout_ms,
                _ => None,
            };
            let deadline = timeout.map(|timeout| now_ms + timeout.as_millis());
            let state_changed = before.state(key) != Some(txn.state);
            let previous = self.deadlines.get(key).copied();
            match deadline {
                Some(deadline) if state_changed => drop(self.deadlines.insert(key.clone(), deadline)),
                Some(deadline) if renewed.as_ref() == Some(key) => {
                    self.deadlines.insert(key.clone(), previous.map_or(deadline, |previous| previous.max(deadline)));
                }
                Some(_) => {}
                None => drop(self.deadlines.remove(key)),
            }
        }
    }

    /// Passes the released responses to the oracle, and checks that the synced records confirm them.
    fn check_released_responses(&mut self) {
        for (ticket, response) in self.driver.take_released() {
            self.oracle.check_response(ticket, &WireResponse::from_response(&response));
        }
        self.oracle.check_against_disk(&Snapshot::of(self.driver.synced.values()));
    }

    fn seal(&mut self) {
        self.driver.seal();
        self.assert_survives_any_crash();
    }

    /// Syncs the oldest unsynced batch. Returns false if there is none.
    fn sync_one(&mut self) -> bool {
        if !self.driver.sync_one() {
            return false;
        }
        self.oracle.record_durable(&Snapshot::of(self.driver.synced.values()));
        self.check_released_responses();
        self.assert_survives_any_crash();
        true
    }

    /// Crashes copies of the driver, once for each number of unsynced batches that can survive, and checks each disk.
    fn assert_survives_any_crash(&self) {
        for surviving_batches in 0..=self.driver.unsynced_batches() {
            let mut crashed = self.driver.clone();
            crashed.crash(surviving_batches);
            // Only the assertions inside `record_durable` matter here. It runs on a discarded clone, because the real
            // oracle must not remember a crash that did not happen.
            self.oracle.clone().record_durable(&Snapshot::of(crashed.synced.values()));
        }
    }

    /// Crashes the driver itself, and checks that recovery is idempotent.
    fn crash(&mut self, surviving_batches: usize) {
        self.driver.crash(surviving_batches);
        let records = self.driver.machine.records();
        let (recovered_again, writes) =
            recover(LIMITS, self.driver.load_count, self.driver.now_ms, records.clone()).unwrap();
        assert_eq!((recovered_again.records(), writes), (records, Vec::new()), "a second recovery changed the records");
        self.current = Snapshot::of(&self.driver.machine.records());
        // A restart renews every timeout.
        self.deadlines.clear();
        // Compared with an empty snapshot, every transaction has changed its state, so each gets a new deadline.
        self.update_deadlines(&Snapshot::default(), &StepInput::Other, &[]);
        self.oracle.record_durable(&Snapshot::of(self.driver.synced.values()));
        self.count("crash");
    }

    /// Runs all sweeps repeatedly. One step handles only a page of entries, so a single round may leave work undone.
    fn sweep_all(&mut self) {
        for _ in 0..20 {
            for sweep in Sweep::ALL {
                self.apply(&Command::Sweep(sweep));
            }
        }
    }

    /// Asserts that the coordinator cleans up without any request from a client.
    ///
    /// Once all timeouts have passed and an operator has retired the participants, only PREPARED transactions without a
    /// timeout may remain unfinished. Once all outcomes are old enough to expire, each client may retain only one
    /// commit.
    fn assert_everything_finishes(&mut self) {
        // Restart, and keep every sealed batch.
        self.apply(&Command::Crash(usize::MAX));
        self.driver.advance_time(1_000_000);
        self.apply(&Command::Sweep(Sweep::Timeouts));
        for participant in PARTICIPANTS {
            self.apply(&Command::Retire(participant));
        }
        self.sweep_all();
        let never_times_out = |txn: &ratified_core::TransactionRecord| {
            txn.state == TxnState::Prepared && txn.prepared_timeout_ms.is_none()
        };
        assert!(
            self.current.unfinished.values().all(never_times_out),
            "still unfinished: {:?}",
            self.current.unfinished
        );
        self.driver.advance_time(1_000_000);
        self.sweep_all();
        let remaining =
            self.current.outcomes.iter().map(|((name, _), record)| (name, record.outcome)).collect::<Vec<_>>();
        assert!(
            remaining.iter().all(|(_, outcome)| *outcome == Outcome::Committed),
            "an abort did not expire: {remaining:?}"
        );
        assert!(remaining.windows(2).all(|pair| pair[0] != pair[1]), "a client retains several commits: {remaining:?}");
        self.apply(&Command::Seal);
        self.apply(&Command::Sync);
    }
}

/// Describes a request that names at most a client.
fn request_info(name: Option<&str>) -> RequestInfo {
    RequestInfo { client: name.map(client), key: None, incarnation: None, is_begin: false }
}

/// Runs one test case with all checks.
fn run(commands: &[Command]) -> Coverage {
    let mut run = Run::new();
    run.apply_all(commands);
    run.assert_everything_finishes();
    run.coverage
}

/// Runs 64 cases, which take a few seconds, unless `PROPTEST_CASES` sets another number than proptest's default.
fn config() -> Config {
    const PROPTEST_DEFAULT_CASES: u32 = 256;
    let config = Config { failure_persistence: None, ..Config::default() };
    if config.cases == PROPTEST_DEFAULT_CASES { Config { cases: 64, ..config } } else { config }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn invariants_hold_for_any_sequence_of_commands_and_crashes(commands in commands::case()) {
        run(&commands);
    }
}

#[test]
fn generated_cases_reach_every_rare_path_and_are_deterministic() {
    let run_first_cases = |cases: usize| {
        let mut runner = TestRunner::deterministic();
        let mut total = Coverage::new();
        for _ in 0..cases {
            let commands = commands::case().new_tree(&mut runner).unwrap().current();
            for (label, times) in run(&commands) {
                *total.entry(label).or_default() += times;
            }
        }
        total
    };
    let coverage = run_first_cases(150);
    // The labels are error codes, response summaries, and the events that `Run` counts. A summary has the status, the
    // state, what decided the transaction, and two flags: `replayed` for a retry, and `preserved` for a response from a
    // finished transaction's retained outcome. "a client shrunk" means that it became a tombstone.
    for label in [
        "INVALID_ARGUMENT",
        "TXN_NOT_FOUND",
        "CLIENT_NOT_FOUND",
        "OUTCOME_ABORTED",
        "OUTCOME_COMMITTED",
        "TXN_NOT_PREPARED",
        "INVALID_TXN_STATE",
        "CLIENT_BUSY",
        "PARTICIPANT_RETIRED",
        "FENCED",
        "EPOCH_UNKNOWN",
        "OUTCOME_EXPIRED",
        "TXN_ID_TOO_OLD",
        "TXN_ID_REUSED",
        "TOO_MANY_OPEN",
        "TOO_MANY_CLIENTS",
        "201 OPEN",
        "200 OPEN replayed",
        "200 PREPARED",
        "200 PREPARED replayed",
        "202 COMMITTING CLIENT",
        "202 COMMITTING CLIENT replayed",
        "202 ABORTING CLIENT",
        "200 COMMITTED CLIENT preserved",
        "200 COMMITTED CLIENT replayed preserved",
        "200 ABORTED TIMEOUT replayed preserved",
        "200 ABORTED FENCED replayed preserved",
        "200 ABORTED OPERATOR preserved",
        "200 COMMITTED OPERATOR preserved",
        "202 COMMITTING CHECK_BACK",
        "200 ABORTED CHECK_BACK preserved",
        "an outcome dropped",
        "a client shrunk",
        "crash",
        "second crash",
    ] {
        assert!(coverage.contains_key(label), "{label} was never reached: {coverage:#?}");
    }
    assert_eq!(run_first_cases(5), run_first_cases(5));
}
