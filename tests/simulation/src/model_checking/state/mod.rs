//! One state of the model checker's search, and the transitions between states.
//!
//! A state holds the coordinator's state machine, the records on disk, and the facts that responses have reported
//! (`observations.rs`). States are compared by a hash (`fingerprint.rs`). The transitions model group commit:
//!
//! 1. [`State::step`] applies a request, or a *sweep* (periodic work such as timeouts), in memory. Each change raises
//!    the state machine's *revision*. The response is held until the revision that it depends on is synced.
//! 2. [`State::write_batch`] writes the changes. The batch is now *in flight*: written but not synced.
//! 3. [`State::sync`] makes the batch durable, and sends the responses that it held.
//!
//! A crash may come between any two of these, and `load` then rebuilds the state machine from the disk.

mod fingerprint;
mod observations;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{Hash, Hasher},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use ratified_core::{
    ClientRecord, Effect, Input, Key, Now, Record, Recovery, Request, Revision, StateMachine, Ticket, TxnCall, Uptime,
    Write,
};
use ratified_protocol::{Epoch, Outcome, ParticipantName, TxnId, TxnState};

pub use self::observations::{Observation, ReportedStatus};
use self::{
    fingerprint::{Fingerprint, fingerprint_of},
    observations::{HeldResponses, observations_of},
};
use super::{StateSpace, TIMEOUT_MS, owning_client, properties};
use crate::{
    actors::participant_name,
    invariants::{as_client, as_outcome, as_txn},
};

/// A batch that is written but not synced.
#[derive(Debug, Clone)]
struct InFlightBatch {
    writes: Arc<[Write]>,
    fingerprint: Fingerprint,
    /// The responses that wait for this batch.
    held: HeldResponses,
    /// The state machine's revision that this batch makes durable.
    revision: Revision,
}

/// One state of the search. Two states are equal if their fingerprints are.
#[derive(Debug, Clone)]
pub struct State {
    /// The coordinator's memory. It is `None` between a crash and the next load.
    machine: Option<StateMachine>,
    /// The records that are synced to disk.
    durable: Arc<BTreeMap<Key, Record>>,
    durable_fingerprint: Fingerprint,
    /// The responses that wait for the next batch, which is not written yet.
    held: HeldResponses,
    in_flight: Option<InFlightBatch>,
    synced_revision: Revision,
    /// The number of steps whose changes wait for the next batch.
    queued_steps: u8,
    now_ms: u64,
    /// The most advanced status that any response has reported for each transaction.
    pub reported: BTreeMap<TxnId, ReportedStatus>,
    /// The unique id (incarnation) of the process that received each epoch. As in Kafka, a newer epoch fences older
    /// ones.
    pub epochs: BTreeMap<Epoch, u128>,
    /// The outcomes that each participant has received.
    pub received_decisions: BTreeSet<(ParticipantName, TxnId, Outcome)>,
    /// How often the coordinator may still crash.
    pub crashes_left: u8,
    /// How often time may still advance.
    pub ticks_left: u8,
    /// How often the eviction sweep may still run.
    pub evictions_left: u8,
    /// The name of the first property that a transition violated, and the details.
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
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.fingerprint.hash(hasher);
    }
}

impl State {
    /// Creates the initial state: a new coordinator on which the first owner has opened the client.
    pub fn new(space: &StateSpace) -> Self {
        let mut state = Self {
            machine: None,
            durable: Arc::default(),
            durable_fingerprint: fingerprint_of([]),
            held: HeldResponses::default(),
            in_flight: None,
            synced_revision: Revision::default(),
            queued_steps: 0,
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
        // Message 0 is the first `open`. No transaction can begin before it, so the search starts after it.
        state.deliver(space, 0);
        state.write_batch();
        state.sync(space);
        state.update_fingerprint();
        state
    }

    /// Returns the hash that identifies this state.
    pub const fn fingerprint(&self) -> [u64; 2] {
        self.fingerprint
    }

    /// Returns whether the coordinator is running.
    pub fn is_up(&self) -> bool {
        self.machine.is_some()
    }

    /// Returns whether the next batch is full, so that no step may run until the batch in flight is synced.
    pub fn is_queue_full(&self, space: &StateSpace) -> bool {
        self.is_in_flight() && self.queued_steps >= space.max_queued_steps
    }

    /// Returns whether a batch is written but not synced.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Returns whether changes or responses wait for the next batch.
    fn needs_batch(&self) -> bool {
        let has_changes = self.machine.as_ref().is_some_and(|machine| machine.dirty_keys().next().is_some());
        has_changes || !self.held.observations.is_empty() || !self.held.decisions.is_empty()
    }

    fn now(&self) -> Now {
        Now { uptime: Uptime::from_millis(self.now_ms), ..Now::default() }
    }

    /// Records that `property` is violated, unless an earlier violation is recorded.
    pub fn record_violation(&mut self, property: &'static str, describe: impl FnOnce() -> String) {
        if self.violation.is_none() {
            self.violation = Some((property, describe()));
        }
    }

    /// Returns a transaction's state on disk, or `None` if it has not begun or has ended there.
    pub fn durable_state(&self, id: TxnId) -> Option<TxnState> {
        as_txn(self.durable.get(&Key::Transaction(owning_client(), id))).map(|txn| txn.state)
    }

    /// Returns the outcome on disk. It can be in three places: the record of an unfinished transaction, the outcome
    /// record that replaces it when it ends, or the client's record, which keeps the greatest committed id.
    pub fn durable_outcome(&self, id: TxnId) -> Option<Outcome> {
        if let Some(state) = self.durable_state(id) {
            return state.outcome();
        }
        if let Some(preserved) = as_outcome(self.durable.get(&Key::Outcome(owning_client(), id))) {
            return Some(preserved.outcome);
        }
        let last_committed = self.durable_client()?.last_committed?;
        (last_committed.txn_id == id).then_some(Outcome::Committed)
    }

    fn durable_client(&self) -> Option<&ClientRecord> {
        as_client(self.durable.get(&Key::Client(owning_client())))
    }

    /// Returns whether an id is at or below the watermark on disk, which is the greatest id whose outcome was evicted.
    pub fn is_evicted(&self, id: TxnId) -> bool {
        self.durable_client().is_some_and(|client| client.evicted_through.is_some_and(|watermark| id <= watermark))
    }

    /// Delivers the message with this index in [`StateSpace::messages`].
    pub fn deliver(&mut self, space: &StateSpace, index: usize) {
        self.step_request(space, &space.messages[index]);
    }

    /// Lets participant `p` poll for the decisions that it has to apply.
    pub fn poll_decisions(&mut self, space: &StateSpace) {
        self.step_request(space, &Request::Decisions { participant: participant_name("p"), after: None, wait_ms: 0 });
    }

    fn step_request(&mut self, space: &StateSpace, request: &Request) {
        // A ticket matches a response to its request. No request here waits for a later step, so one ticket is enough.
        let input = Input::Request { ticket: Ticket(0), request: request.clone() };
        self.step(space, Some(request), input);
    }

    /// Returns a transaction's state in memory, or `None` if it has not begun or has ended.
    fn state_in_memory(&self, id: TxnId) -> Option<TxnState> {
        match self.machine.as_ref()?.record_at(&Key::Transaction(owning_client(), id)) {
            Some(Record::Transaction(_, _, txn)) => Some(txn.state),
            _ => None,
        }
    }

    /// Applies one input to the state machine, and checks the transitions that it causes. `request` is the input's
    /// request, or `None` for a sweep.
    pub fn step(&mut self, space: &StateSpace, request: Option<&Request>, input: Input) {
        // Remember each transaction's state and missing acknowledgements, for the checks after the step.
        let states_before: Vec<_> = space.ids.iter().map(|id| self.state_in_memory(*id)).collect();
        let missing_acks_before: Vec<_> = space.ids.iter().map(|id| self.missing_acks(*id)).collect();
        let is_sweep = matches!(input, Input::Sweep(_));
        let now = self.now();
        let Some(machine) = &mut self.machine else { return };
        let mut effects = Vec::new();
        let revision_before = machine.revision();
        // Run the step. A panic or a failed internal check is a violation.
        let has_panicked = catch_unwind(AssertUnwindSafe(|| machine.step(now, input, &mut effects))).is_err();
        if machine.revision() != revision_before {
            self.queued_steps += 1;
        }
        if has_panicked {
            self.machine = None;
            self.record_violation(properties::INTERNAL_INVARIANTS_HOLD, || "the state machine panicked".to_owned());
            return;
        }
        if let Err(details) = ratified_core::check_invariants(machine) {
            self.record_violation(properties::INTERNAL_INVARIANTS_HOLD, || details);
        }
        // Send each response, or hold it until its revision is synced.
        for effect in effects {
            // `observations_of` reduces the response to the facts that it reports, such as "this id is committed".
            if let Effect::Reply { after: required_revision, response, .. } = effect {
                self.send_or_hold(observations_of(request, response), required_revision);
            }
        }
        // Check how each transaction has changed. One that had a state and now has none has ended.
        for ((id, before), missing_acks) in space.ids.iter().zip(states_before).zip(missing_acks_before) {
            let after = self.state_in_memory(*id);
            self.check_transition(*id, before, after, request, is_sweep);
            if before.is_some() && after.is_none() {
                self.check_all_acked(*id, &missing_acks, request);
            }
        }
    }

    /// Sends a response if `required_revision` is synced. Otherwise holds it for the batch with that revision.
    fn send_or_hold(&mut self, response: HeldResponses, required_revision: Revision) {
        if required_revision <= self.synced_revision {
            self.send(response);
        } else if let Some(batch) = &mut self.in_flight
            && required_revision <= batch.revision
        {
            batch.held.extend(response);
        } else {
            self.held.extend(response);
        }
    }

    /// Checks one transaction's change of state in a step. `None` means that it has not begun or has ended.
    fn check_transition(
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
        let call = call_on(request, id);
        let describe = || format!("{id} went from {before:?} to {after:?} by {call:?}");
        // Only a `begin` may create a transaction, and only if no response has reported it as decided or expired.
        if before.is_none() {
            let has_ended = self.reported.get(&id).is_some_and(|status| *status != ReportedStatus::Began);
            if has_ended || !matches!(call, Some(TxnCall::Begin(_))) {
                self.record_violation(properties::ONLY_BEGIN_CREATES, describe);
            }
        }
        // A prepared transaction must wait for its decision. Neither a sweep nor a new owner's `open` request, which
        // fences the previous owner, may change it.
        let is_open = matches!(request, Some(Request::Open { .. }));
        if before == Some(TxnState::Prepared) && (is_open || is_sweep) {
            self.record_violation(properties::PREPARED_IS_KEPT, describe);
        }
        let caller_epoch = match call {
            Some(TxnCall::Begin(begin)) => begin.epoch,
            Some(TxnCall::Prepare(prepare)) => prepare.epoch,
            Some(TxnCall::Abort(abort)) => abort.epoch,
            _ => None,
        };
        let is_superseded = caller_epoch.is_some() && caller_epoch < self.epochs.keys().max().copied();
        // A call is fenced if a response has already reported a newer epoch than the call's. It must not advance the
        // transaction. But the coordinator first aborts a timed-out transaction on any call, even a fenced one. So a
        // change to `ABORTING`, or the transaction's end, is not attributed to the call.
        let is_caused_by_call = after.is_some() && after != Some(TxnState::Aborting);
        if is_superseded && is_caused_by_call {
            self.record_violation(properties::OLD_EPOCHS_ARE_FENCED, describe);
        }
    }

    /// Returns the participants of an unfinished transaction that have not acknowledged its outcome.
    fn missing_acks(&self, id: TxnId) -> Vec<ParticipantName> {
        let Some(machine) = &self.machine else { return Vec::new() };
        match machine.record_at(&Key::Transaction(owning_client(), id)) {
            Some(Record::Transaction(_, _, txn)) => {
                let names = txn.participants.into_iter().map(|participant| participant.name);
                names.filter(|name| machine.record_at(&Key::Ack(owning_client(), id, name.clone())).is_none()).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Checks a transaction that has just ended. Only the acknowledgement in `request` may have been missing before.
    fn check_all_acked(&mut self, id: TxnId, missing_before: &[ParticipantName], request: Option<&Request>) {
        let sender = match call_on(request, id) {
            Some(TxnCall::Ack(participant, _)) => Some(participant),
            _ => None,
        };
        if let Some(missing) = missing_before.iter().find(|name| Some(*name) != sender) {
            self.record_violation(properties::ENDS_ONLY_WHEN_ALL_ACKED, || format!("{id} ended without {missing:?}"));
        }
    }

    /// Checks the responses that leave the coordinator, and remembers what they report.
    fn send(&mut self, responses: HeldResponses) {
        for observation in &responses.observations {
            properties::check_observation(self, *observation);
        }
        for observation in responses.observations {
            self.remember(observation);
        }
        for (participant, id, outcome) in responses.decisions {
            properties::check_observation(self, Observation::Outcome(id, outcome));
            self.remember(Observation::Outcome(id, outcome));
            self.received_decisions.insert((participant, id, outcome));
        }
    }

    /// Records a reported fact. A transaction keeps the furthest status so far, or `BothOutcomes` after a
    /// contradiction.
    fn remember(&mut self, observation: Observation) {
        let (id, status) = match observation {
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
        let reported = self.reported.entry(id).or_insert(status);
        let is_contradiction = matches!((reported.outcome(), status.outcome()), (Some(old), Some(new)) if old != new);
        *reported = if is_contradiction { ReportedStatus::BothOutcomes } else { status.max(*reported) };
    }

    /// Writes the pending changes as a new batch, unless a batch is in flight or nothing is pending.
    pub fn write_batch(&mut self) {
        if self.in_flight.is_some() || !self.needs_batch() {
            return;
        }
        let Some(machine) = &mut self.machine else { return };
        let mut effects = Vec::new();
        // Sealing closes the batch, and emits its writes as effects.
        machine.seal(&mut effects);
        self.queued_steps = 0;
        let writes: Arc<[_]> = effects
            .into_iter()
            .filter_map(|effect| match effect {
                Effect::Persist(write) => Some(write),
                _ => None,
            })
            .collect();
        self.in_flight = Some(InFlightBatch {
            fingerprint: fingerprint_of(writes.iter().cloned()),
            writes,
            held: std::mem::take(&mut self.held),
            revision: machine.revision(),
        });
    }

    /// Makes the batch in flight durable, and sends the responses that waited for it.
    pub fn sync(&mut self, space: &StateSpace) {
        let Some(batch) = self.in_flight.take() else { return };
        let outcomes_before: Vec<_> = space.ids.iter().map(|id| (*id, self.durable_outcome(*id))).collect();
        self.make_durable(&batch.writes);
        // An outcome on disk must not change. It may only disappear, by eviction.
        for (id, before) in outcomes_before {
            let after = self.durable_outcome(id);
            let was_evicted = after.is_none() && self.is_evicted(id);
            if before.is_some() && after != before && !was_evicted {
                self.record_violation(properties::DECISION_IS_FINAL, || format!("{id}: {before:?} became {after:?}"));
            }
        }
        self.synced_revision = batch.revision;
        self.send(batch.held);
    }

    /// Crashes the coordinator. Its memory and all unsent responses are lost.
    pub fn crash(&mut self, unsynced_batch_survives: bool) {
        self.crashes_left -= 1;
        self.machine = None;
        self.queued_steps = 0;
        self.held = HeldResponses::default();
        let unsynced = self.in_flight.take();
        if unsynced_batch_survives && let Some(batch) = unsynced {
            // A surviving batch counts as durable, because a load rewrites it before serving any request.
            self.make_durable(&batch.writes);
        }
    }

    fn make_durable(&mut self, writes: &[Write]) {
        let durable = Arc::make_mut(&mut self.durable);
        for write in writes {
            match write {
                Write::Put(record) => durable.insert(record.key(), record.clone()),
                Write::Delete(key) => durable.remove(key),
            };
        }
        self.durable_fingerprint = fingerprint_of(durable.values().cloned().map(Write::Put));
    }

    /// Recovers the state machine from the durable records. Recovers it twice, to check that the results are equal.
    pub fn load(&mut self, space: &StateSpace) {
        let recover = || {
            // The 1 is the count of the coordinator's starts, which this model keeps constant.
            let mut recovery = Recovery::new(space.limits(), 1);
            self.durable.values().cloned().try_for_each(|record| recovery.add(record))?;
            recovery.finish(self.now())
        };
        match (recover(), recover()) {
            (Ok((machine, effects)), Ok((second_machine, _))) => {
                // Recovery must also request no effects, such as writes. A write would change the disk, so a recovery
                // after another crash would start from different records.
                let is_idempotent = machine.records() == second_machine.records() && effects.is_empty();
                self.synced_revision = machine.revision();
                self.machine = Some(machine);
                if !is_idempotent {
                    self.record_violation(properties::RECOVERY_IS_IDEMPOTENT, || format!("{effects:?}"));
                }
            }
            (Err(error), _) | (_, Err(error)) => {
                self.record_violation(properties::STORE_CAN_BE_LOADED, || error.to_string());
            }
        }
    }

    /// Advances time past every deadline.
    pub fn elapse(&mut self) {
        self.ticks_left -= 1;
        self.now_ms += TIMEOUT_MS + 1;
    }
}

/// Returns the request's call if it addresses transaction `id`.
fn call_on(request: Option<&Request>, id: TxnId) -> Option<&TxnCall> {
    match request {
        Some(Request::Txn { txn_id, call, .. }) if *txn_id == id => Some(call),
        _ => None,
    }
}
