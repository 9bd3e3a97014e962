//! The oracle: a reference model of the coordinator, kept outside the state machine.
//!
//! It tracks the records in memory, the records that are durable, and everything that a response has reported. The
//! other files of this folder check the coordinator against it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ratified_core::{
    Act, Input, Key, Limits, Now, OutcomeRecord, Record, Request, StateMachine, Sweep, TransactionRecord, Uptime,
};
use ratified_protocol::{ClientName, EndReason, Epoch, Incarnation, Outcome, ParticipantName, TxnId, TxnState};

use super::{TxnKey, calls, state_changes};
use crate::coverage::{
    probes::{Probe, Probes},
    rare_paths,
};

/// A request that was stepped and waits for its answer.
#[derive(Debug, Clone)]
pub struct PendingRequest {
    /// What was asked.
    pub request: Request,
    /// When it came.
    pub arrived_at: Now,
    /// Whether its step changed anything durable.
    pub has_changed_state: bool,
}

/// What the steps of a batch did.
#[derive(Debug, Clone, Default)]
pub struct BatchStats {
    /// Steps.
    pub steps: u64,
    /// Decisions made.
    pub decisions: u64,
    /// Headers removed.
    pub terminated: u64,
    /// Outcomes dropped.
    pub evicted: u64,
    flushed: BTreeMap<ClientName, u64>,
}

impl BatchStats {
    /// What one more step did.
    pub fn add(&mut self, other: Self) {
        self.steps += other.steps;
        self.decisions += other.decisions;
        self.terminated += other.terminated;
        self.evicted += other.evicted;
        for (client, count) in other.flushed {
            *self.flushed.entry(client).or_default() += count;
        }
    }

    /// How many outcomes of one client the batch brings, at most.
    pub fn max_outcomes_per_client(&self) -> u64 {
        self.flushed.values().max().copied().unwrap_or_default()
    }
}

/// What was told about a transaction, to anybody, ever.
#[derive(Debug, Clone, Default)]
pub struct ReportedTxn {
    /// It was said to exist.
    pub exists: bool,
    /// It was said to be prepared, or further.
    pub prepared: bool,
    /// The payload of an acknowledged prepare or commit.
    pub payload: Option<Bytes>,
    /// The outcome told.
    pub outcome: Option<Outcome>,
    /// The reason told with it.
    pub reason: Option<EndReason>,
    /// It was said to be terminal.
    pub terminal: bool,
    /// It was said to be no longer known.
    pub expired: bool,
}

/// What was told about a client, to anybody, ever.
#[derive(Debug, Clone, Default)]
pub struct ReportedClient {
    /// Who was given which epoch.
    pub epochs: BTreeMap<Epoch, Incarnation>,
    /// The greatest watermark told.
    pub evicted_through: Option<TxnId>,
}

/// See the module.
#[derive(Debug)]
pub struct Oracle {
    pub(super) limits: Limits,
    pub(super) memory: BTreeMap<Key, Record>,
    pub(super) durable: BTreeMap<Key, Record>,
    pub(super) in_flight_writes: Option<Vec<(Key, Option<Record>)>>,
    /// What the disk holds once the batch in flight is durable.
    pub(super) after_sync: BTreeMap<Key, Record>,
    pub(super) decoded_keys: BTreeMap<Vec<u8>, Key>,
    pub(super) reported_txns: BTreeMap<TxnKey, ReportedTxn>,
    pub(super) reported_clients: BTreeMap<ClientName, ReportedClient>,
    pub(super) deadlines: BTreeMap<TxnKey, Uptime>,
    pub(super) acks: BTreeSet<(TxnKey, ParticipantName)>,
    /// Transactions that a step has decided by an operator, a prepared timeout or a zombie: see [`Oracle::mark_overridden`].
    overridden: BTreeSet<TxnKey>,
    pub(super) loaded_at: Uptime,
    /// When anything of a client last changed.
    pub(super) last_active_at: BTreeMap<ClientName, Uptime>,
    forgotten: BTreeSet<ClientName>,
    /// Clients that an operator wants to be forgotten, since the coordinator started.
    pub(super) forget_requested: BTreeSet<ClientName>,
    /// What was durable when a backup was taken.
    pub(super) backup: Option<BTreeMap<Key, Record>>,
}

impl Oracle {
    /// Knows nothing yet.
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

    /// Checks what a step changed, and takes it in.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub fn check_step(
        &mut self,
        now: Now,
        input: &Input,
        machine: &StateMachine,
        probes: &mut Probes,
    ) -> Result<BatchStats, String> {
        self.note_acks(now, input);
        if let Some(Act::Forget(client)) = calls::operator_action(input) {
            self.forget_requested.insert(client.clone());
        }
        let mut marks = BatchStats { steps: 1, ..BatchStats::default() };
        let changed = self.changed(machine);
        for (key, after) in &changed {
            let (before, after) = (self.memory.get(key), after.as_ref());
            state_changes::check(&state_changes::RecordChange {
                now,
                input,
                key,
                before,
                after,
                machine,
                oracle: self,
            })?;
            self.mark(key, after, &mut marks);
            self.probe(key, after, probes);
            rare_paths::count_change(probes, &rare_paths::summarize_change(key, before, after, input));
        }
        for (key, after) in changed {
            self.take_in(now, key, after);
        }
        self.renew(now, input, probes);
        state_changes::check_after_step(self, now, input, machine)?;
        Ok(marks)
    }

    /// What the state machine holds that the memory here does not, and the other way round.
    fn changed(&self, machine: &StateMachine) -> Vec<(Key, Option<Record>)> {
        let mut changed = Vec::new();
        let mut look = |key: Key| {
            let after = machine.record_at(&key);
            if after.as_ref() != self.memory.get(&key) {
                changed.push((key, after));
            }
        };
        for key in machine.touched() {
            if let Key::Transaction(client, id) = key {
                look(Key::Outcome(client.clone(), *id));
            }
        }
        for key in machine.touched() {
            look(key.clone());
        }
        changed.dedup_by(|a, b| a.0 == b.0);
        changed
    }

    fn mark(&self, key: &Key, after: Option<&Record>, marks: &mut BatchStats) {
        match key {
            Key::Transaction(client, id) => {
                let was = self.unfinished_txn(client, *id).and_then(|h| h.decision).is_some();
                let is = matches!(after, Some(Record::Transaction(_, _, h)) if h.decision.is_some());
                marks.decisions += u64::from(!was && (is || after.is_none()));
                marks.terminated += u64::from(after.is_none());
            }
            Key::Outcome(client, _) if after.is_some() => *marks.flushed.entry(client.clone()).or_default() += 1,
            Key::Outcome(..) => marks.evicted += 1,
            _ => {}
        }
    }

    fn probe(&self, key: &Key, after: Option<&Record>, probes: &mut Probes) {
        match (key, after) {
            (Key::Outcome(..), None) => {
                let in_flight = self.in_flight_writes.iter().flatten().any(|(k, _)| k == key);
                let unflushed = !in_flight && !self.durable.contains_key(key);
                probes.add(Probe::DroppedUnflushed, u64::from(unflushed));
            }
            (Key::Transaction(client, id), Some(Record::Transaction(_, _, header))) => {
                let last = self.client(client).and_then(|c| c.last_committed).map(|l| l.txn_id);
                let late = header.state == TxnState::Committing && last > Some(*id);
                let was = self.unfinished_txn(client, *id).and_then(|h| h.decision).is_some();
                probes.add(Probe::CommitOutOfOrder, u64::from(late && !was));
            }
            _ => {}
        }
    }

    /// Whether a deadline of a transaction this request is about has passed between its arrival and its step.
    pub fn has_deadline_passed_in_queue(&self, arrived: Uptime, stepped: Uptime, input: &Input) -> bool {
        calls::of_input(input).into_iter().any(|(client, id, _)| {
            let deadline = self.deadlines.get(&(client.clone(), id));
            deadline.is_some_and(|d| arrived < *d && *d <= stepped)
        })
    }

    fn take_in(&mut self, now: Now, key: Key, after: Option<Record>) {
        if let Key::Transaction(client, id) = &key {
            let key = (client.clone(), *id);
            match &after {
                Some(Record::Transaction(_, _, header)) => {
                    let before = self.unfinished_txn(client, *id).map(|h| h.state);
                    if before != Some(header.state) {
                        self.set_deadline(&key, header, now.uptime);
                    }
                }
                _ => {
                    self.deadlines.remove(&key);
                }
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

    pub(super) fn set_deadline(&mut self, key: &TxnKey, header: &TransactionRecord, from: Uptime) {
        let period = match header.state {
            TxnState::Open => Some(header.timeout_ms),
            TxnState::Prepared => header.prepared_timeout_ms,
            _ => None,
        };
        match period {
            Some(period) => self.deadlines.insert(key.clone(), from.plus_millis(period.as_millis())),
            None => self.deadlines.remove(key),
        };
    }

    fn note_acks(&mut self, now: Now, input: &Input) {
        for (client, id, call) in calls::of_input(input) {
            if let calls::Call::Ack(participant, outcome) = call {
                let header = self.unfinished_txn(client, id);
                let decided = header.and_then(|h| h.state.outcome());
                // An earlier item of the same batch may have decided, or the deadline that this call meets, or a newer owner.
                let batch = matches!(input, Input::Request { request: Request::Batch { .. }, .. });
                let due = self.deadlines.get(&(client.clone(), id)).is_some_and(|d| *d <= now.uptime);
                let is_overtaken = header.is_some_and(|h| self.client(client).is_some_and(|c| c.epoch > h.epoch));
                let is_over = (due || is_overtaken) && outcome == Outcome::Aborted;
                let perhaps = decided.is_none() && (batch || is_over);
                if decided == Some(outcome) || perhaps {
                    self.acks.insert(((client.clone(), id), participant.clone()));
                }
            }
        }
    }

    fn renew(&mut self, now: Now, input: &Input, probes: &mut Probes) {
        for (client, id, call) in calls::of_input(input) {
            let calls::Call::KeepAlive(epoch) = call else { continue };
            let current = self.client(client).map(|c| c.epoch);
            let Some(header) =
                self.unfinished_txn(client, id).filter(|h| h.state == TxnState::Open && epoch == current)
            else {
                continue;
            };
            let renewed = now.uptime.plus_millis(header.timeout_ms.as_millis());
            let deadline = self.deadlines.entry((client.clone(), id)).or_default();
            probes.add(Probe::KeptAlive, u64::from(renewed > *deadline));
            *deadline = renewed.max(*deadline);
        }
    }

    pub(crate) fn unfinished_txn(&self, client: &ClientName, id: TxnId) -> Option<&TransactionRecord> {
        match self.memory.get(&Key::Transaction(client.clone(), id)) {
            Some(Record::Transaction(_, _, header)) => Some(header),
            _ => None,
        }
    }

    pub(crate) fn client(&self, client: &ClientName) -> Option<&ratified_core::ClientRecord> {
        match self.memory.get(&Key::Client(client.clone())) {
            Some(Record::Client(_, record)) => Some(record),
            _ => None,
        }
    }

    /// Outcomes that memory keeps for a client.
    pub(crate) fn outcomes<'a>(&'a self, client: &'a ClientName) -> impl Iterator<Item = (TxnId, &'a OutcomeRecord)> {
        let from = Key::Outcome(client.clone(), least_id());
        self.memory.range(from..).map_while(move |(_, record)| match record {
            Record::Outcome(name, id, outcome) if name == client => Some((*id, outcome)),
            _ => None,
        })
    }

    /// The greatest id of a client that memory, or the state machine by now, has committed.
    pub(crate) fn newest_commit(&self, client: &ClientName, machine: &StateMachine) -> Option<TxnId> {
        let ended = self.outcomes(client).filter(|(_, o)| o.outcome == Outcome::Committed).map(|(id, _)| id);
        let ending = self.unfinished_txns().filter(|(name, ..)| *name == client).filter_map(|(_, id, _)| {
            let record = machine.record_at(&Key::Transaction(client.clone(), id))?;
            matches!(record, Record::Transaction(_, _, h) if h.state == TxnState::Committing).then_some(id)
        });
        ended.chain(ending).max()
    }

    /// Headers that are live in memory.
    pub fn unfinished_txns(&self) -> impl Iterator<Item = (&ClientName, TxnId, &TransactionRecord)> {
        self.memory.values().filter_map(|record| match record {
            Record::Transaction(client, id, header) => Some((client, *id, header)),
            _ => None,
        })
    }

    /// A transaction of a sink that the sink has not applied to the end.
    pub fn find_unapplied(&self, sink: &str) -> Option<TxnKey> {
        let unapplied =
            self.unfinished_txns().filter(|(client, ..)| belongs_to_sink(client, sink)).find(|(client, id, header)| {
                let own = Key::Ack((*client).clone(), *id, ParticipantName::from(*client));
                header.state != TxnState::Open && !self.memory.contains_key(&own)
            });
        unapplied.map(|(client, id, _)| (client.clone(), id))
    }

    /// What was told about a transaction.
    pub fn reported_txn(&self, key: &TxnKey) -> Option<&ReportedTxn> {
        self.reported_txns.get(key)
    }

    /// Somebody who may decide against the job has had his hand in this transaction.
    pub fn mark_overridden(&mut self, key: TxnKey) {
        self.overridden.insert(key);
    }

    /// Whether this step may forget a client because an operator wants it: it is asked to, or it goes on with calls that were
    /// not done.
    pub(crate) fn may_forget(&self, input: &Input, client: &ClientName) -> bool {
        match input {
            Input::Sweep(Sweep::Calls) => self.forget_requested.contains(client),
            input => matches!(calls::operator_action(input), Some(Act::Forget(asked)) if asked == client),
        }
    }

    /// Whether somebody has, see [`Oracle::mark_overridden`].
    pub fn was_overridden(&self, key: &TxnKey) -> bool {
        self.overridden.contains(key)
    }

    /// Whether somebody has, in any transaction of a sink.
    pub fn has_overridden_txn(&self, sink: &str) -> bool {
        self.overridden.iter().any(|(client, _)| belongs_to_sink(client, sink))
    }

    /// Whether any client of a sink became a tombstone at some time.
    pub fn has_forgotten_client(&self, sink: &str) -> bool {
        self.forgotten.iter().any(|client| belongs_to_sink(client, sink))
    }

    /// Whether the client became a tombstone at some time.
    pub fn was_forgotten(&self, client: &ClientName) -> bool {
        self.forgotten.contains(client)
    }

    /// Whether the last trace of an id was removed.
    pub fn was_evicted(&self, (client, id): &TxnKey) -> bool {
        self.client(client).is_some_and(|c| c.evicted_through.is_some_and(|through| *id <= through))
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

/// Whether a client is one of a sink's: `<sink>.<slot>`.
fn belongs_to_sink(client: &ClientName, sink: &str) -> bool {
    client.as_str().strip_prefix(sink).is_some_and(|rest| rest.starts_with('.'))
}

fn least_id() -> TxnId {
    let mut bytes = [0; 16];
    bytes[6] = 0x70;
    bytes[8] = 0x80;
    TxnId::from_bytes(bytes).unwrap()
}
