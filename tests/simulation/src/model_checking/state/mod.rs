//! One state of the search: the state machine if it is up, the durable records, the batch in flight, and what the
//! responses have reported (`observations.rs`). States are compared by a hash (`fingerprint.rs`).

mod fingerprint;
mod observations;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{Hash, Hasher},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use ratified_core::{
    Effect, Input, Key, Now, Record, Recovery, Request, Revision, StateMachine, Ticket, TxnCall, Uptime, Write,
};
use ratified_protocol::{Epoch, Outcome, ParticipantName, TxnId, TxnState};

pub use self::observations::{Observation, ReportedStatus};
use self::{
    fingerprint::{Fingerprint, fingerprint_of},
    observations::{HeldResponses, observations_of},
};
use super::{StateSpace, TIMEOUT_MS, owning_client};

#[derive(Debug, Clone)]
struct InFlightBatch {
    writes: Arc<[Write]>,
    fingerprint: Fingerprint,
    held: HeldResponses,
    revision: Revision,
}

/// See the module. Compared by a canonical form of all that can make a difference later.
#[derive(Debug, Clone)]
pub struct State {
    machine: Option<StateMachine>,
    durable: Arc<BTreeMap<Key, Record>>,
    durable_fingerprint: Fingerprint,
    held: HeldResponses,
    in_flight: Option<InFlightBatch>,
    synced: Revision,
    /// Steps that wait for the batch in flight.
    queued: u8,
    now_ms: u64,
    /// The most that was told about each transaction, to anybody.
    pub reported: BTreeMap<TxnId, ReportedStatus>,
    /// Who was given which epoch.
    pub epochs: BTreeMap<Epoch, u128>,
    /// Which participant heard which outcome.
    pub received_decisions: BTreeSet<(ParticipantName, TxnId, Outcome)>,
    /// Crashes left.
    pub crashes_left: u8,
    /// Ticks left.
    pub ticks_left: u8,
    /// Evictions left.
    pub evictions_left: u8,
    /// A property that did not hold at a step.
    pub violation: Option<(&'static str, String)>,
    fingerprint: Fingerprint,
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Eq for State {}

impl Hash for State {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.fingerprint.hash(state);
    }
}

impl State {
    /// A coordinator that was never used.
    pub fn new(space: &StateSpace) -> Self {
        let mut state = Self {
            machine: None,
            durable: Arc::default(),
            durable_fingerprint: fingerprint_of([]),
            held: HeldResponses::default(),
            in_flight: None,
            synced: Revision::default(),
            queued: 0,
            now_ms: 0,
            reported: BTreeMap::new(),
            epochs: BTreeMap::new(),
            received_decisions: BTreeSet::new(),
            crashes_left: space.crashes,
            ticks_left: space.ticks,
            evictions_left: space.evictions,
            violation: None,
            fingerprint: [0; 2],
        };
        state.load(space);
        // The first owner is in place: what came before has no choices.
        state.deliver(space, 0);
        state.write_batch();
        state.sync(space);
        state.update_fingerprint();
        state
    }

    /// Equal for equal states.
    pub const fn fingerprint(&self) -> [u64; 2] {
        self.fingerprint
    }

    /// Whether the coordinator serves.
    pub fn is_up(&self) -> bool {
        self.machine.is_some()
    }

    /// Whether so many steps wait for the batch in flight that no more may.
    pub fn is_queue_full(&self, space: &StateSpace) -> bool {
        self.is_in_flight() && self.queued >= space.max_queued_steps
    }

    /// Whether a batch is written and not synced.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    fn is_staged(&self) -> bool {
        let touched = self.machine.as_ref().is_some_and(|machine| machine.touched().next().is_some());
        touched || !self.held.observations.is_empty() || !self.held.decisions.is_empty()
    }

    fn now(&self) -> Now {
        Now { uptime: Uptime::from_millis(self.now_ms), ..Now::default() }
    }

    /// Something is not as it must be.
    pub fn record_violation(&mut self, property: &'static str, what: impl FnOnce() -> String) {
        if self.violation.is_none() {
            self.violation = Some((property, what()));
        }
    }

    /// What is durable about a header.
    pub fn durable_state(&self, id: TxnId) -> Option<TxnState> {
        match self.durable.get(&Key::Transaction(owning_client(), id)) {
            Some(Record::Transaction(_, _, header)) => Some(header.state),
            _ => None,
        }
    }

    /// The outcome that is durable, wherever it is kept.
    pub fn durable_outcome(&self, id: TxnId) -> Option<Outcome> {
        if let Some(state) = self.durable_state(id) {
            return state.outcome();
        }
        if let Some(Record::Outcome(_, _, record)) = self.durable.get(&Key::Outcome(owning_client(), id)) {
            return Some(record.outcome);
        }
        let last = self.durable_client().and_then(|c| c.last_committed);
        last.filter(|last| last.txn_id == id).map(|_| Outcome::Committed)
    }

    fn durable_client(&self) -> Option<&ratified_core::ClientRecord> {
        match self.durable.get(&Key::Client(owning_client())) {
            Some(Record::Client(_, record)) => Some(record),
            _ => None,
        }
    }

    /// Whether the durable watermark covers an id.
    pub fn is_evicted(&self, id: TxnId) -> bool {
        self.durable_client().is_some_and(|c| c.evicted_through.is_some_and(|through| id <= through))
    }

    /// A message arrives.
    pub fn deliver(&mut self, space: &StateSpace, index: usize) {
        let request = space.messages[index].clone();
        let input = Input::Request { ticket: Ticket(0), request: request.clone() };
        self.step(space, Some(&request), input);
    }

    /// A participant asks what to apply.
    pub fn poll_decisions(&mut self, space: &StateSpace) {
        let participant = crate::actors::participant_name("p");
        let request = Request::Decisions { participant, after: None, wait_ms: 0 };
        let input = Input::Request { ticket: Ticket(0), request: request.clone() };
        self.step(space, Some(&request), input);
    }

    fn header(&self, id: TxnId) -> Option<TxnState> {
        match self.machine.as_ref()?.record_at(&Key::Transaction(owning_client(), id)) {
            Some(Record::Transaction(_, _, header)) => Some(header.state),
            _ => None,
        }
    }

    /// Steps the state machine and sorts what it says: told at once, or held until its batch is synced.
    pub fn step(&mut self, space: &StateSpace, request: Option<&Request>, input: Input) {
        let before: Vec<_> = space.ids.iter().map(|id| self.header(*id)).collect();
        let missing: Vec<_> = space.ids.iter().map(|id| self.missing_acks(*id)).collect();
        let is_sweep = matches!(input, Input::Sweep(_));
        let now = self.now();
        let Some(machine) = &mut self.machine else { return };
        let mut effects = Vec::new();
        let revision = machine.revision();
        let stepped = catch_unwind(AssertUnwindSafe(|| machine.step(now, input, &mut effects)));
        self.queued += u8::from(machine.revision() != revision);
        if stepped.is_err() {
            self.machine = None;
            return self.record_violation("the state machine's own invariants hold", || "it panicked".to_owned());
        }
        if let Err(what) = ratified_core::check_all(machine) {
            self.record_violation("the state machine's own invariants hold", || what);
        }
        for effect in effects {
            let Effect::Reply { after, answer, .. } = effect else { continue };
            let said = observations_of(request, answer);
            match &mut self.in_flight {
                _ if after <= self.synced => self.tell(said),
                Some(flight) if after <= flight.revision => flight.held.extend(said),
                _ => self.held.extend(said),
            }
        }
        for ((id, before), missing) in space.ids.iter().zip(before).zip(missing) {
            let after = self.header(*id);
            self.check_move(*id, before, after, request, is_sweep);
            if before.is_some() && after.is_none() {
                self.check_acked(*id, missing, request);
            }
        }
    }

    fn check_move(
        &mut self,
        id: TxnId,
        before: Option<TxnState>,
        after: Option<TxnState>,
        request: Option<&Request>,
        is_sweep: bool,
    ) {
        if before == after {
            return;
        }
        let call = match request {
            Some(Request::Txn { txn_id, call, .. }) if *txn_id == id => Some(call),
            _ => None,
        };
        let place = || format!("{id} {before:?} became {after:?} by {call:?}");
        if before.is_none() {
            let known = self.reported.get(&id).is_some_and(|level| *level != ReportedStatus::Began);
            if known || !matches!(call, Some(TxnCall::Begin(_))) {
                self.record_violation("only begin creates, and never again", place);
            }
        }
        let fences = matches!(request, Some(Request::Open { .. }));
        if before == Some(TxnState::Prepared) && (fences || is_sweep) {
            self.record_violation("open and sweeps never end a PREPARED transaction", place);
        }
        let given = match call {
            Some(TxnCall::Begin(r)) => r.epoch,
            Some(TxnCall::Prepare(r)) => r.epoch,
            Some(TxnCall::Abort(r)) => r.epoch,
            _ => None,
        };
        let newest = self.epochs.keys().max().copied();
        // Its deadline may have ended it in the same step.
        let by_call = after != Some(TxnState::Aborting) && after.is_some();
        if given.is_some() && given < newest && by_call {
            self.record_violation("nothing of a smaller epoch takes effect", place);
        }
    }

    /// Who takes part and has not acknowledged.
    fn missing_acks(&self, id: TxnId) -> Vec<ParticipantName> {
        let Some(machine) = &self.machine else { return Vec::new() };
        match machine.record_at(&Key::Transaction(owning_client(), id)) {
            Some(Record::Transaction(_, _, header)) => {
                let names = header.participants.into_iter().map(|p| p.name);
                names.filter(|name| machine.record_at(&Key::Ack(owning_client(), id, name.clone())).is_none()).collect()
            }
            _ => Vec::new(),
        }
    }

    fn check_acked(&mut self, id: TxnId, missing: Vec<ParticipantName>, request: Option<&Request>) {
        let acks = |name: &ParticipantName| matches!(request, Some(Request::Txn { txn_id, call: TxnCall::Ack(by, _), .. }) if *txn_id == id && by == name);
        if let Some(missing) = missing.iter().find(|name| !acks(name)) {
            self.record_violation("terminal only when every participant acknowledged", || {
                format!("{id} without {missing:?}")
            });
        }
    }

    fn tell(&mut self, held: HeldResponses) {
        for told in &held.observations {
            super::properties::check_observation(self, *told);
        }
        held.observations.into_iter().for_each(|told| self.remember(told));
        for heard in held.decisions {
            let (_, id, outcome) = &heard;
            super::properties::check_observation(self, Observation::Outcome(*id, *outcome));
            self.remember(Observation::Outcome(*id, *outcome));
            self.received_decisions.insert(heard);
        }
    }

    fn remember(&mut self, told: Observation) {
        let (id, level) = match told {
            Observation::Began(id) | Observation::Prepared(id) => (id, ReportedStatus::Began),
            Observation::Outcome(id, outcome) => (id, ReportedStatus::Outcome(outcome)),
            Observation::Terminal(id, outcome) => (id, ReportedStatus::Terminal(outcome)),
            Observation::Expired(id) => (id, ReportedStatus::Expired),
            Observation::Opened(incarnation, epoch) => {
                self.epochs.insert(epoch, incarnation);
                return;
            }
            Observation::NotFound(_) | Observation::Fenced => return,
        };
        let before = self.reported.entry(id).or_insert(level);
        let torn = matches!((before.outcome(), level.outcome()), (Some(a), Some(b)) if a != b);
        *before = if torn { ReportedStatus::BothOutcomes } else { level.max(*before) };
    }

    /// Writes what was stepped, if nothing is in flight.
    pub fn write_batch(&mut self) {
        if self.in_flight.is_some() || !self.is_staged() {
            return;
        }
        let Some(machine) = &mut self.machine else { return };
        let mut effects = Vec::new();
        machine.seal(&mut effects);
        self.queued = 0;
        let writes =
            effects.into_iter().filter_map(|e| if let Effect::Persist(write) = e { Some(write) } else { None });
        let revision = machine.revision();
        let writes: Arc<[_]> = writes.collect();
        let form = fingerprint_of(writes.iter().cloned());
        self.in_flight =
            Some(InFlightBatch { writes, fingerprint: form, held: std::mem::take(&mut self.held), revision });
    }

    /// The batch is durable: what it held back is told.
    pub fn sync(&mut self, space: &StateSpace) {
        let Some(flight) = self.in_flight.take() else { return };
        self.write(space, &flight.writes);
        self.synced = flight.revision;
        self.tell(flight.held);
    }

    fn write(&mut self, space: &StateSpace, writes: &[Write]) {
        let before: Vec<_> = space.ids.iter().map(|id| (*id, self.durable_outcome(*id))).collect();
        self.keep(writes);
        for (id, before) in before {
            let after = self.durable_outcome(id);
            if before.is_some() && after != before && !(after.is_none() && self.is_evicted(id)) {
                self.record_violation("a durable decision is never contradicted", || {
                    format!("{id} {before:?} {after:?}")
                });
            }
        }
    }

    /// The coordinator dies.
    pub fn crash(&mut self, survives: bool) {
        self.crashes_left -= 1;
        self.machine = None;
        self.queued = 0;
        self.held = HeldResponses::default();
        if let Some(flight) = self.in_flight.take().filter(|_| survives) {
            // Rewritten at the load, before anything is served.
            self.keep(&flight.writes);
        }
    }

    fn keep(&mut self, writes: &[Write]) {
        let durable = Arc::make_mut(&mut self.durable);
        for write in writes {
            match write {
                Write::Put(record) => durable.insert(record.key(), record.clone()),
                Write::Delete(key) => durable.remove(key),
            };
        }
        self.durable_fingerprint = fingerprint_of(durable.values().cloned().map(Write::Put));
    }

    /// The coordinator is loaded, twice for the comparison.
    pub fn load(&mut self, space: &StateSpace) {
        let rebuild = |records: &BTreeMap<Key, Record>| {
            let mut recovery = Recovery::new(space.limits(), 1);
            records.values().cloned().try_for_each(|record| recovery.add(record))?;
            recovery.finish(self.now())
        };
        match (rebuild(&self.durable), rebuild(&self.durable)) {
            (Ok((machine, effects)), Ok((again, _))) => {
                let differs = machine.records() != again.records() || !effects.is_empty();
                self.synced = machine.revision();
                self.machine = Some(machine);
                if differs {
                    self.record_violation("recovering twice is recovering once", || format!("{effects:?}"));
                }
            }
            (Err(error), _) | (_, Err(error)) => {
                self.record_violation("what was written can be loaded", || error.to_string());
            }
        }
    }

    /// Time passes beyond every deadline.
    pub fn elapse(&mut self) {
        self.ticks_left -= 1;
        self.now_ms += TIMEOUT_MS + 1;
    }
}
