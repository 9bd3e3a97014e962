//! The oracle: the simulation's reference model of the coordinator. The other files of this folder check the
//! coordinator against it.
//!
//! It tracks the records in memory, the records that are durable, and everything that a response has reported. This
//! file updates it after each *step*, in which the coordinator's state machine applies one input: a request, or a
//! *sweep* (periodic work such as timeouts).
//!
//! The records follow a transaction's life:
//!
//! 1. A *client*, which is like a Kafka transactional id, begins it. The client's epoch fences earlier owners.
//! 2. After the decision, each *participant* acknowledges that it has applied the outcome.
//! 3. The transaction then ends. A small *preserved outcome* replaces its record, so that a retried commit gets the
//!    same result.
//! 4. Later, the coordinator removes (*evicts*) that outcome. This raises the client's *watermark*, `evicted_through`,
//!    and no id at or below it may begin again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ratified_core::{
    ClientRecord, Input, Key, Limits, Now, OperatorAction, OutcomeRecord, Record, Request, StateMachine, Sweep,
    TransactionRecord, Uptime,
};
use ratified_protocol::{ClientName, EndReason, Epoch, Incarnation, Outcome, ParticipantName, TxnId, TxnState};

use super::{
    TxnKey, as_client, as_txn,
    calls::{self, Call},
    state_changes::{self, RecordChange},
};
use crate::coverage::{
    probes::{Probe, Probes},
    rare_paths,
};

/// A request that the state machine has applied, and whose response has not been sent.
#[derive(Debug, Clone)]
pub struct PendingRequest {
    /// The request.
    pub request: Request,
    /// When it reached the coordinator.
    pub arrived_at: Now,
    /// Whether applying it changed a stored record.
    pub has_changed_state: bool,
}

/// Counts the changes in one write batch, so that a crash can report which kinds of change it interrupted.
#[derive(Debug, Clone, Default)]
pub struct BatchStats {
    /// Steps of the state machine.
    pub steps: u64,
    /// Transactions that were decided.
    pub decisions: u64,
    /// Transactions that reached a terminal state.
    pub terminated: u64,
    /// Preserved outcomes that were removed.
    pub evicted: u64,
    outcomes_added: BTreeMap<ClientName, u64>,
}

impl BatchStats {
    /// Adds the counts of another step.
    pub fn add(&mut self, other: Self) {
        self.steps += other.steps;
        self.decisions += other.decisions;
        self.terminated += other.terminated;
        self.evicted += other.evicted;
        for (client, count) in other.outcomes_added {
            *self.outcomes_added.entry(client).or_default() += count;
        }
    }

    /// Returns the largest number of outcomes that the batch adds for a single client.
    pub fn max_outcomes_per_client(&self) -> u64 {
        self.outcomes_added.values().max().copied().unwrap_or_default()
    }
}

/// Everything that responses have reported about a transaction during the run, to any caller.
#[derive(Debug, Clone, Default)]
pub struct ReportedTxn {
    /// A response reported that it exists.
    pub exists: bool,
    /// A response reported a state after `OPEN`.
    pub prepared: bool,
    /// The payload that a successful prepare or commit stored.
    pub payload: Option<Bytes>,
    /// The reported outcome.
    pub outcome: Option<Outcome>,
    /// The reported reason for that outcome.
    pub reason: Option<EndReason>,
    /// A response reported a terminal state.
    pub terminal: bool,
    /// A response reported that its outcome is no longer kept.
    pub expired: bool,
}

/// Everything that responses to `open` have reported about a client during the run.
#[derive(Debug, Clone, Default)]
pub struct ReportedClient {
    /// The incarnation (the opening process's unique id) that received each epoch.
    pub epochs: BTreeMap<Epoch, Incarnation>,
    /// The greatest reported eviction watermark. Outcomes of ids up to it may have been removed.
    pub evicted_through: Option<TxnId>,
}

/// The reference model. It survives the coordinator's crashes.
#[derive(Debug)]
pub struct Oracle {
    pub(super) limits: Limits,
    /// The state machine's records after the last checked step.
    pub(super) memory: BTreeMap<Key, Record>,
    /// The records that are synced to disk.
    pub(super) durable: BTreeMap<Key, Record>,
    /// The batch *in flight*, which is written but not synced. A record of `None` is a deletion.
    pub(super) in_flight_writes: Option<Vec<(Key, Option<Record>)>>,
    /// The records on disk once the batch in flight is synced.
    pub(super) after_sync: BTreeMap<Key, Record>,
    /// Maps the bytes of each key ever written to that key. A deletion has no value from which to decode it.
    pub(super) decoded_keys: BTreeMap<Vec<u8>, Key>,
    pub(super) reported_txns: BTreeMap<TxnKey, ReportedTxn>,
    pub(super) reported_clients: BTreeMap<ClientName, ReportedClient>,
    /// When each undecided transaction times out, computed independently of the state machine.
    pub(super) deadlines: BTreeMap<TxnKey, Uptime>,
    /// The acknowledgements that the coordinator may have accepted.
    pub(super) acks: BTreeSet<(TxnKey, ParticipantName)>,
    /// The transactions that were decided against their job's will: see [`Oracle::mark_overridden`].
    overridden: BTreeSet<TxnKey>,
    /// When the coordinator last loaded its store.
    pub(super) loaded_at: Uptime,
    /// When any record of each client last changed.
    pub(super) last_active_at: BTreeMap<ClientName, Uptime>,
    /// The clients that have been *forgotten* at any time, which deletes all but a tombstone.
    forgotten: BTreeSet<ClientName>,
    /// The clients for which an operator has requested `forget` since the coordinator started.
    pub(super) forget_requested: BTreeSet<ClientName>,
    /// The durable records at the time of the backup, if one was taken.
    pub(super) backup: Option<BTreeMap<Key, Record>>,
}

impl Oracle {
    /// Creates the model of an empty coordinator.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            memory: BTreeMap::new(),
            durable: BTreeMap::new(),
            in_flight_writes: None,
            after_sync: BTreeMap::new(),
            decoded_keys: BTreeMap::new(),
            reported_txns: BTreeMap::new(),
            reported_clients: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            acks: BTreeSet::new(),
            overridden: BTreeSet::new(),
            loaded_at: Uptime::default(),
            last_active_at: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            forget_requested: BTreeSet::new(),
            backup: None,
        }
    }

    /// Checks the records that `input` has just changed in `machine`, and then copies them into the model.
    ///
    /// # Errors
    /// Describes the first violated invariant.
    pub fn check_step(
        &mut self,
        now: Now,
        input: &Input,
        machine: &StateMachine,
        probes: &mut Probes,
    ) -> Result<BatchStats, String> {
        self.record_acks(now, input);
        if let Some(OperatorAction::Forget(client)) = calls::operator_action(input) {
            self.forget_requested.insert(client.clone());
        }
        let mut stats = BatchStats { steps: 1, ..BatchStats::default() };
        let changed = self.changed_records(machine);
        // Check every change before applying any, so that all checks see the model as it was before the step.
        for (key, after) in &changed {
            let before = self.memory.get(key);
            let after = after.as_ref();
            state_changes::check(&RecordChange { now, input, key, before, after, machine, oracle: self })?;
            self.count_in_stats(key, after, &mut stats);
            self.count_rare_paths(key, after, probes);
            rare_paths::count_change(probes, input, key, before, after);
        }
        for (key, after) in changed {
            self.apply_change(now, key, after);
        }
        self.apply_keep_alives(now, input, probes);
        state_changes::check_after_step(self, now, input, machine)?;
        Ok(stats)
    }

    /// Returns the records in which `machine` differs from the model. A record of `None` was deleted.
    fn changed_records(&self, machine: &StateMachine) -> Vec<(Key, Option<Record>)> {
        let mut changed = Vec::new();
        let mut compare = |key: Key| {
            let after = machine.record_at(&key);
            if after.as_ref() != self.memory.get(&key) {
                changed.push((key, after));
            }
        };
        // Compare only the *dirty* keys, which the state machine has marked for the next write batch. A dirty
        // transaction may have ended, so compare its outcome too, even if the outcome's own key is not dirty.
        for key in machine.dirty_keys() {
            if let Key::Transaction(client, id) = key {
                compare(Key::Outcome(client.clone(), *id));
            }
        }
        for key in machine.dirty_keys() {
            compare(key.clone());
        }
        // Both loops can add the same outcome. This drops the second entry where the two are adjacent.
        changed.dedup_by(|(key, _), (previous_key, _)| key == previous_key);
        changed
    }

    /// Counts one change. The model still has the state from before the step.
    fn count_in_stats(&self, key: &Key, after: Option<&Record>, stats: &mut BatchStats) {
        match key {
            Key::Transaction(client, id) => {
                let has_ended = after.is_none();
                let is_decided = has_ended || as_txn(after).is_some_and(|txn| txn.decision.is_some());
                // Count the decision only if it is new in this step.
                if is_decided && !self.is_awaiting_acks(client, *id) {
                    stats.decisions += 1;
                }
                if has_ended {
                    stats.terminated += 1;
                }
            }
            Key::Outcome(client, _) if after.is_some() => *stats.outcomes_added.entry(client.clone()).or_default() += 1,
            Key::Outcome(..) => stats.evicted += 1,
            _ => {}
        }
    }

    /// Updates the coverage counters (`probes`) of the rare paths that can be recognized only with the model.
    /// [`rare_paths`] counts the others.
    fn count_rare_paths(&self, key: &Key, after: Option<&Record>, probes: &mut Probes) {
        match (key, after) {
            // An outcome was removed. The rare case is that it had never reached the disk.
            (Key::Outcome(..), None) => {
                let is_in_flight = self.in_flight_writes.iter().flatten().any(|(written, _)| written == key);
                if !is_in_flight && !self.durable.contains_key(key) {
                    probes.hit(Probe::DroppedUnflushed);
                }
            }
            // The rare case is that a transaction commits after one with a greater id.
            (Key::Transaction(client, id), Some(Record::Transaction(_, _, txn))) => {
                let is_new_commit = txn.state == TxnState::Committing && !self.is_awaiting_acks(client, *id);
                if is_new_commit && self.last_committed_id(client) > Some(*id) {
                    probes.hit(Probe::CommitOutOfOrder);
                }
            }
            _ => {}
        }
    }

    /// Returns whether a transaction that `input` addresses reached its deadline while the request was queued. The
    /// coordinator must treat such a request as having arrived in time.
    pub fn has_deadline_passed_in_queue(&self, arrived_at: Uptime, applied_at: Uptime, input: &Input) -> bool {
        calls::of_input(input).into_iter().any(|(client, id, _)| {
            let deadline = self.deadlines.get(&(client.clone(), id));
            deadline.is_some_and(|deadline| arrived_at < *deadline && *deadline <= applied_at)
        })
    }

    /// Copies one changed record into the model, and updates the deadline and client history that depend on it.
    fn apply_change(&mut self, now: Now, key: Key, after: Option<Record>) {
        if let Key::Transaction(client, id) = &key {
            let txn_key = (client.clone(), *id);
            if let Some(txn) = as_txn(after.as_ref()) {
                let old_state = self.unfinished_txn(client, *id).map(|before| before.state);
                // Entering a state starts that state's timeout.
                if old_state != Some(txn.state) {
                    self.set_deadline(&txn_key, txn, now.uptime);
                }
            } else {
                self.deadlines.remove(&txn_key);
            }
        }
        if let Some(client) = client_of(&key) {
            self.last_active_at.insert(client.clone(), now.uptime);
        }
        if let (Key::Client(client), Some(Record::Client(_, record))) = (&key, &after)
            && record.forgotten
        {
            self.forgotten.insert(client.clone());
        }
        match after {
            Some(record) => self.memory.insert(key, record),
            None => self.memory.remove(&key),
        };
    }

    /// Starts the timeout of the transaction's current state at `start`, or clears it if that state has none.
    pub(super) fn set_deadline(&mut self, key: &TxnKey, txn: &TransactionRecord, start: Uptime) {
        let timeout = match txn.state {
            TxnState::Open => Some(txn.timeout_ms),
            TxnState::Prepared => txn.prepared_timeout_ms,
            _ => None,
        };
        match timeout {
            Some(timeout) => self.deadlines.insert(key.clone(), start.plus_millis(timeout.as_millis())),
            None => self.deadlines.remove(key),
        };
    }

    /// Remembers each acknowledgement in `input` that the coordinator may have accepted.
    ///
    /// `state_changes.rs` uses this list to check that a transaction ends only after all participants have
    /// acknowledged. The stored records are not enough for that: the last acknowledgement ends the transaction, and so
    /// is never stored.
    fn record_acks(&mut self, now: Now, input: &Input) {
        let is_batch = matches!(input, Input::Request { request: Request::Batch { .. }, .. });
        for (client, id, call) in calls::of_input(input) {
            let Call::Ack(participant, acked_outcome) = call else { continue };
            let key = (client.clone(), id);
            let txn = self.unfinished_txn(client, id);
            let may_be_accepted = match txn.and_then(|txn| txn.state.outcome()) {
                Some(decided_outcome) => decided_outcome == acked_outcome,
                // An acknowledgement is valid only after the decision, but this same step may make that decision:
                //
                // - In a batch request, an earlier item may commit or abort the transaction.
                // - Any call first aborts a transaction that has timed out, or that a newer epoch has fenced. An
                //   acknowledgement of an abort is then valid.
                None => {
                    let is_fenced =
                        txn.is_some_and(|txn| self.client(client).is_some_and(|owner| owner.epoch > txn.epoch));
                    let must_abort = self.has_timed_out(&key, now) || is_fenced;
                    is_batch || (must_abort && acked_outcome == Outcome::Aborted)
                }
            };
            if may_be_accepted {
                self.acks.insert((key, participant.clone()));
            }
        }
    }

    /// Extends the deadline of each `OPEN` transaction that gets a keep-alive with the client's current epoch.
    fn apply_keep_alives(&mut self, now: Now, input: &Input, probes: &mut Probes) {
        for (client, id, call) in calls::of_input(input) {
            let Call::KeepAlive(epoch) = call else { continue };
            let Some(txn) = self.unfinished_txn(client, id) else { continue };
            let current_epoch = self.client(client).map(|owner| owner.epoch);
            if txn.state != TxnState::Open || epoch != current_epoch {
                continue;
            }
            let extended = now.uptime.plus_millis(txn.timeout_ms.as_millis());
            let deadline = self.deadlines.entry((client.clone(), id)).or_default();
            if extended > *deadline {
                *deadline = extended;
                probes.hit(Probe::KeptAlive);
            }
        }
    }

    pub(super) fn has_timed_out(&self, key: &TxnKey, now: Now) -> bool {
        self.deadlines.get(key).is_some_and(|deadline| *deadline <= now.uptime)
    }

    /// Returns whether a transaction is decided but has not ended.
    fn is_awaiting_acks(&self, client: &ClientName, id: TxnId) -> bool {
        self.unfinished_txn(client, id).is_some_and(|txn| txn.decision.is_some())
    }

    pub(crate) fn unfinished_txn(&self, client: &ClientName, id: TxnId) -> Option<&TransactionRecord> {
        as_txn(self.memory.get(&Key::Transaction(client.clone(), id)))
    }

    pub(crate) fn client(&self, client: &ClientName) -> Option<&ClientRecord> {
        as_client(self.memory.get(&Key::Client(client.clone())))
    }

    /// Returns the client's greatest committed id, which its record keeps even after that outcome is evicted.
    pub(super) fn last_committed_id(&self, client: &ClientName) -> Option<TxnId> {
        Some(self.client(client)?.last_committed?.txn_id)
    }

    /// Returns the preserved outcomes of a client's ended transactions, in order of id.
    pub(crate) fn outcomes<'a>(&'a self, client: &'a ClientName) -> impl Iterator<Item = (TxnId, &'a OutcomeRecord)> {
        let first_key = Key::Outcome(client.clone(), smallest_txn_id());
        self.memory.range(first_key..).map_while(move |(_, record)| match record {
            Record::Outcome(name, id, outcome) if name == client => Some((*id, outcome)),
            _ => None,
        })
    }

    /// Returns the client's greatest id that has a committed outcome in the model, or is `COMMITTING` in `machine`.
    pub(crate) fn newest_commit(&self, client: &ClientName, machine: &StateMachine) -> Option<TxnId> {
        let committed = self.outcomes(client).filter(|(_, kept)| kept.outcome == Outcome::Committed).map(|(id, _)| id);
        let committing = self.unfinished_txns().filter(|(name, ..)| *name == client).filter_map(|(_, id, _)| {
            let record = machine.record_at(&Key::Transaction(client.clone(), id))?;
            matches!(record, Record::Transaction(_, _, txn) if txn.state == TxnState::Committing).then_some(id)
        });
        committed.chain(committing).max()
    }

    /// Returns all transactions that have not reached a terminal state.
    pub fn unfinished_txns(&self) -> impl Iterator<Item = (&ClientName, TxnId, &TransactionRecord)> {
        self.memory.values().filter_map(|record| match record {
            Record::Transaction(client, id, txn) => Some((client, *id, txn)),
            _ => None,
        })
    }

    /// Returns a prepared or decided transaction that a job's sink has not acknowledged. `sink` is the sink's name,
    /// which is the common prefix of the job's client names. `has_rows` tells whether a transaction has staged rows.
    pub fn find_unapplied(&self, sink: &str, has_rows: impl Fn(&ClientName, TxnId) -> bool) -> Option<TxnKey> {
        for (client, id, txn) in self.unfinished_txns().filter(|(client, ..)| belongs_to_sink(client, sink)) {
            // No worker takes over a forgotten client, so nothing fences a removed worker's delayed `open` and `begin`.
            // They leave an empty transaction, which times out and has nothing to apply.
            if txn.state == TxnState::Aborting && self.was_forgotten(client) && !has_rows(client, id) {
                continue;
            }
            // A sink takes part in its transactions under its client's name.
            let own_ack = Key::Ack(client.clone(), id, ParticipantName::from(client));
            if txn.state != TxnState::Open && !self.memory.contains_key(&own_ack) {
                return Some((client.clone(), id));
            }
        }
        None
    }

    /// Returns everything that responses have reported about a transaction.
    pub fn reported_txn(&self, key: &TxnKey) -> Option<&ReportedTxn> {
        self.reported_txns.get(key)
    }

    /// Records that a transaction is about to be decided against the job's will: by an operator, or by a worker that
    /// was replaced or has restored an old checkpoint. The job may then fail permanently without violating an
    /// invariant.
    pub fn mark_overridden(&mut self, key: TxnKey) {
        self.overridden.insert(key);
    }

    /// Returns whether `input` may delete (*forget*) a client on an operator's behalf. It is either the `forget`
    /// request, or `Sweep::Calls`, the input that continues a large request in later steps.
    pub(crate) fn may_forget(&self, input: &Input, client: &ClientName) -> bool {
        match input {
            Input::Sweep(Sweep::Calls) => self.forget_requested.contains(client),
            input => matches!(calls::operator_action(input), Some(OperatorAction::Forget(target)) if target == client),
        }
    }

    /// Returns whether [`Oracle::mark_overridden`] was called for a transaction.
    pub fn was_overridden(&self, key: &TxnKey) -> bool {
        self.overridden.contains(key)
    }

    /// Returns whether [`Oracle::mark_overridden`] was called for any transaction of a sink.
    pub fn has_overridden_txn(&self, sink: &str) -> bool {
        self.overridden.iter().any(|(client, _)| belongs_to_sink(client, sink))
    }

    /// Returns whether any client of a sink was reduced to a tombstone at any time.
    pub fn has_forgotten_client(&self, sink: &str) -> bool {
        self.forgotten.iter().any(|client| belongs_to_sink(client, sink))
    }

    /// Returns whether a client was reduced to a tombstone at any time.
    pub fn was_forgotten(&self, client: &ClientName) -> bool {
        self.forgotten.contains(client)
    }

    /// Returns whether an id is at or below its client's eviction watermark, so that its outcome may be gone.
    pub fn was_evicted(&self, (client, id): &TxnKey) -> bool {
        self.client(client).is_some_and(|record| record.evicted_through.is_some_and(|watermark| *id <= watermark))
    }
}

fn client_of(key: &Key) -> Option<&ClientName> {
    match key {
        Key::Client(client)
        | Key::Transaction(client, _)
        | Key::Ack(client, ..)
        | Key::Payload(client, _)
        | Key::Outcome(client, _) => Some(client),
        Key::Participant(_) | Key::Audit(_) => None,
    }
}

/// A job's sink has one client per worker, named `<sink>.<worker index>`.
fn belongs_to_sink(client: &ClientName, sink: &str) -> bool {
    client.as_str().strip_prefix(sink).is_some_and(|rest| rest.starts_with('.'))
}

/// Returns the smallest valid UUIDv7: only the version and variant bits are set.
fn smallest_txn_id() -> TxnId {
    let mut bytes = [0; 16];
    bytes[6] = 0x70;
    bytes[8] = 0x80;
    TxnId::from_bytes(bytes).unwrap()
}
