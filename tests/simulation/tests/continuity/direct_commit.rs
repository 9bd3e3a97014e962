//! Model-checks the *direct commit*, in which a job's database, the *destination*, decides the outcome with its own
//! transaction. The coordinator only records that outcome, and a second sink must follow it.
//!
//! 1. The job writes a batch to the destination in an open transaction. It also *stages* the batch in the second sink,
//!    where it is not yet visible.
//! 2. It prepares at the coordinator, with a payload that marks the transaction as direct.
//! 3. It commits in the destination, together with a *marker*: a row whose presence proves the commit.
//! 4. After an error or a restart, the outcome is unknown. The job rolls back the destination's transaction if that is
//!    still open, so that it cannot commit later, and then reads the marker.
//! 5. It records the outcome at the coordinator, and publishes or removes the staged data.
//!
//! Each process of the job first sends `open` to the coordinator. That makes it the *owner*, with a new epoch that
//! fences earlier owners, as in Kafka. In this model, three overlapping owners write two batches. An owner that takes
//! no more steps has crashed, and the next owner is its restart.
//!
//! Commits arrive late or never, responses are lost, the destination times transactions out, and an operator forces
//! outcomes. Stateright explores every order of these events.

use ratified_protocol::{Outcome, TxnState};
use ratified_runtime::spi::rules::{Settlement, settlement};
use stateright::{Checker, HasDiscoveries, Model, Property};

const OWNERS: usize = 3;
const BATCHES: usize = 2;
/// An owner begins each batch at most once, so `owner * BATCHES + batch` is an ascending transaction id.
const TXNS: usize = OWNERS * BATCHES;

const NO_DUPLICATE: &str = "no duplicate";
const NO_LOSS: &str = "no loss";
const SINKS_AGREE: &str = "both sinks have the same batches";
const NO_NEEDLESS_STOP: &str = "only a forced outcome stops the job";

/// A deliberate violation of one rule of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// The job commits in the destination without preparing at the coordinator. The next owner's `open` aborts the
    /// unprepared transaction, and that owner writes the batch again.
    DecidesUnprepared,
    /// The payload does not mark the transaction as direct. Recovery therefore aborts it without reading the marker,
    /// and writes the batch again.
    DeciderUnnamed,
    /// The job commits in the destination although the coordinator rejected the prepare as fenced. The new owner writes
    /// the same batch.
    FailedPrepareIgnored,
    /// The job reads the marker while the destination's transaction can still commit. It finds none and aborts, and the
    /// delayed commit then arrives.
    MarkerReadEarly,
    /// After a failed commit, the job assumes this outcome instead of reading the marker. A wrong abort duplicates the
    /// batch, and a wrong commit loses it.
    PresumedAfterError(Outcome),
    /// After a restart, the job assumes this outcome instead of reading the marker, with the same effects.
    PresumedAtOpen(Outcome),
    /// The job resumes from the position that `open` returned, although recovery has since recorded a later commit. It
    /// therefore writes that batch again.
    PositionFromOpen,
}

/// A transaction's state in the destination, which decides its outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum DestinationState {
    /// Not begun, or rolled back.
    #[default]
    Absent,
    Open,
    /// The commit request is in the network.
    Sent,
    Committed,
}

/// A transaction's state in the second sink, which stages its data and then follows the decision.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum StagingState {
    #[default]
    Absent,
    Staged,
    Published,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Txn {
    /// The state at the coordinator, or `None` before the transaction begins.
    state: Option<TxnState>,
    /// Whether the payload at the coordinator marks the transaction as direct.
    is_direct: bool,
    destination: DestinationState,
    staging: StagingState,
}

/// An owner's next step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Step {
    /// Sends `open` to the coordinator, which fences earlier owners and returns the source position.
    #[default]
    Open,
    /// Begins a transaction, and writes the next batch to both sinks.
    Begin,
    Prepare,
    /// Sends the commit to the destination.
    SendCommit,
    AwaitResponse,
    /// Rolls back the destination's transaction unless it has committed, so that its outcome is final.
    EndInDestination,
    ReadMarker,
    /// Commits at the coordinator.
    RecordCommit,
    /// Publishes the staged data.
    Publish,
    /// Aborts at the coordinator.
    RecordAbort,
    /// Removes the staged data.
    Remove,
    /// The input is exhausted, and the job exits with success.
    Finished,
    /// The owner is fenced, or has failed with an error from which a restart recovers.
    Failed,
    /// The job has stopped for good, because the coordinator and the destination contradict each other.
    Stopped,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Owner {
    step: Step,
    /// The next batch to read.
    position: usize,
    /// The index in [`World::txns`] of the transaction that the owner is working on.
    txn: usize,
    /// The state of `txn` in the response to `open`. `None` unless the owner is recovering that transaction.
    state_at_open: Option<TxnState>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    /// The job's current epoch at the coordinator. Owner `n` gets epoch `n + 1`.
    epoch: usize,
    txns: [Txn; TXNS],
    owners: [Owner; OWNERS],
    /// Whether an operator has forced an outcome.
    was_forced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    /// The owner with this number takes its next step.
    Step(usize),
    /// The owner's commit fails or gets no response.
    CommitError(usize),
    /// The commit of this transaction reaches the destination.
    CommitArrives(usize),
    /// The destination rolls this transaction back.
    Timeout(usize),
    /// An operator forces this transaction's outcome at the coordinator.
    Force(usize, Outcome),
}

impl World {
    /// Returns each owner's transaction for this batch.
    fn txns_of_batch(&self, batch: usize) -> impl Iterator<Item = &Txn> {
        self.txns.iter().skip(batch).step_by(BATCHES)
    }

    /// Returns whether no batch was skipped: both sinks must have every batch before an owner's position. Only owners
    /// that are between transactions count, because the others may still be publishing.
    fn has_no_gap(&self) -> bool {
        let is_written =
            |txn: &Txn| txn.destination == DestinationState::Committed && txn.staging == StagingState::Published;
        let between_txns = self.owners.iter().filter(|owner| matches!(owner.step, Step::Begin | Step::Finished));
        between_txns.flat_map(|owner| 0..owner.position).all(|batch| self.txns_of_batch(batch).any(is_written))
    }

    /// Handles the `open` of owner `number`, and returns the owner's starting state. At most one transaction is
    /// unfinished, because an owner finishes each transaction before it begins the next.
    fn open(&mut self, number: usize) -> Owner {
        self.epoch = number + 1;
        // The coordinator aborts the previous owner's transaction if it is not prepared.
        for txn in self.txns.iter_mut().filter(|txn| txn.state == Some(TxnState::Open)) {
            txn.state = Some(TxnState::Aborting);
        }
        let is_committed = |txn: &Txn| txn.state.and_then(TxnState::outcome) == Some(Outcome::Committed);
        // An id modulo `BATCHES` is its batch, so this is the batch after the last committed one.
        let position = self.txns.iter().rposition(is_committed).map_or(0, |last| last % BATCHES + 1);
        // If a transaction is unfinished, the new owner first recovers it.
        let Some(txn) = self.txns.iter().position(|txn| txn.state.is_some_and(|state| !state.is_terminal())) else {
            return Owner { step: Step::Begin, position, ..Owner::default() };
        };
        // For a direct transaction, the destination has the outcome. Any other is published if the coordinator has
        // committed it, and is aborted otherwise.
        let step = match self.txns[txn] {
            Txn { is_direct: true, .. } => Step::EndInDestination,
            Txn { state: Some(TxnState::Committing), .. } => Step::Publish,
            _ => Step::RecordAbort,
        };
        Owner { step, position, txn, state_at_open: self.txns[txn].state }
    }
}

impl Txn {
    fn roll_back(&mut self) {
        if self.destination != DestinationState::Committed {
            self.destination = DestinationState::Absent;
        }
    }

    /// Returns the outcome that the destination's marker shows at this moment.
    fn marker(self) -> Outcome {
        if self.destination == DestinationState::Committed { Outcome::Committed } else { Outcome::Aborted }
    }

    /// Commits or aborts at the coordinator, where an earlier decision wins. Returns the resulting outcome, or `None`
    /// if the caller is fenced and the transaction is undecided.
    fn record(&mut self, outcome: Outcome, has_current_epoch: bool) -> Option<Outcome> {
        if has_current_epoch && self.state?.outcome().is_none() {
            // `ending` is `COMMITTING` or `ABORTING`: decided, but not yet acknowledged.
            self.state = Some(outcome.ending());
        }
        self.state?.outcome()
    }
}

struct DirectCommitModel {
    mistake: Option<Mistake>,
}

impl DirectCommitModel {
    fn has(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    /// Executes the current step of owner `number`. Returns its new state, or `None` if it is blocked or has ended.
    fn step(&self, world: &mut World, number: usize) -> Option<Owner> {
        let owner = world.owners[number];
        let has_current_epoch = world.epoch == number + 1;
        let txn = &mut world.txns[owner.txn];
        let step = match owner.step {
            // An owner opens a second time after it has recovered a commit. That fails if a newer owner exists.
            Step::Open if world.epoch > number + 1 => Step::Failed,
            // The owners start in order.
            Step::Open if world.epoch < number => return None,
            Step::Open => return Some(world.open(number)),
            Step::Begin if owner.position == BATCHES => Step::Finished,
            Step::Begin if !has_current_epoch => Step::Failed,
            Step::Begin => {
                let id = number * BATCHES + owner.position;
                world.txns[id] = Txn {
                    state: Some(TxnState::Open),
                    is_direct: false,
                    destination: DestinationState::Open,
                    staging: StagingState::Staged,
                };
                return Some(Owner { step: Step::Prepare, txn: id, ..owner });
            }
            Step::Prepare => self.prepare(txn, has_current_epoch),
            Step::SendCommit => {
                if txn.destination == DestinationState::Open {
                    txn.destination = DestinationState::Sent;
                }
                Step::AwaitResponse
            }
            Step::AwaitResponse if txn.destination == DestinationState::Committed => Step::RecordCommit,
            Step::AwaitResponse => return None,
            Step::EndInDestination => {
                if !self.has(Mistake::MarkerReadEarly) {
                    txn.roll_back();
                }
                Step::ReadMarker
            }
            Step::ReadMarker => self.step_after_marker(owner, txn.marker()),
            Step::RecordCommit => self.record(owner, txn, Outcome::Committed, has_current_epoch),
            Step::RecordAbort => self.record(owner, txn, Outcome::Aborted, has_current_epoch),
            Step::Publish | Step::Remove => return Some(apply_outcome(owner, txn)),
            Step::Finished | Step::Failed | Step::Stopped => return None,
        };
        Some(Owner { step, ..owner })
    }

    /// Prepares at the coordinator, and returns the next step. A fenced owner is rejected, and must roll back.
    fn prepare(&self, txn: &mut Txn, has_current_epoch: bool) -> Step {
        if has_current_epoch && !self.has(Mistake::DecidesUnprepared) {
            txn.state = Some(TxnState::Prepared);
            txn.is_direct = !self.has(Mistake::DeciderUnnamed);
        }
        if has_current_epoch || self.has(Mistake::FailedPrepareIgnored) {
            return Step::SendCommit;
        }
        txn.roll_back();
        Step::Failed
    }

    /// Chooses the next step from the marker and the coordinator's state, with the runtime's real [`settlement`].
    fn step_after_marker(&self, owner: Owner, marker: Outcome) -> Step {
        let outcome = match (self.mistake, owner.state_at_open) {
            (Some(Mistake::PresumedAfterError(outcome)), None) | (Some(Mistake::PresumedAtOpen(outcome)), Some(_)) => {
                outcome
            }
            _ => marker,
        };
        // The first argument is the state at the coordinator. Outside recovery, that is `PREPARED`, because the owner
        // has just prepared the transaction.
        match settlement(owner.state_at_open.or(Some(TxnState::Prepared)), outcome) {
            Settlement::RecordCommit => Step::RecordCommit,
            Settlement::Committed => Step::Publish,
            Settlement::Aborted => Step::RecordAbort,
            // The two contradict each other. With `Missing`, only the coordinator has committed. With `Unrecorded`, the
            // destination has committed, but the coordinator has aborted.
            Settlement::Missing | Settlement::Unrecorded => Step::Stopped,
        }
    }

    /// Records `outcome` at the coordinator, and returns the next step.
    fn record(&self, owner: Owner, txn: &mut Txn, outcome: Outcome, has_current_epoch: bool) -> Step {
        let is_recovering = owner.state_at_open.is_some();
        // Compare the requested outcome with the one that the coordinator now has.
        match (outcome, txn.record(outcome, has_current_epoch)) {
            // The owner is fenced.
            (_, None) => Step::Failed,
            // Recovery has just found the transaction committed, so the position that `open` returned is outdated. The
            // owner opens again to read the new one.
            (_, Some(Outcome::Committed)) if is_recovering && !self.has(Mistake::PositionFromOpen) => Step::Open,
            (Outcome::Committed, Some(Outcome::Committed)) => Step::Publish,
            (Outcome::Aborted, Some(Outcome::Aborted)) => Step::Remove,
            // The coordinator has the opposite outcome.
            _ => Step::Stopped,
        }
    }
}

/// Applies the outcome in the second sink, acknowledges it, and returns the owner's new state.
fn apply_outcome(owner: Owner, txn: &mut Txn) -> Owner {
    let outcome = if owner.step == Step::Publish { Outcome::Committed } else { Outcome::Aborted };
    // The acknowledgement ends the transaction, as `COMMITTED` or `ABORTED`.
    txn.state = Some(outcome.terminal());
    if txn.staging == StagingState::Staged {
        txn.staging = if outcome == Outcome::Committed { StagingState::Published } else { StagingState::Absent };
    }
    // Choose where the owner continues. After a recovery, the position from `open` already includes the transaction if
    // it committed. Otherwise a commit advances the position, and an abort fails the owner, whose restart writes the
    // batch again.
    match (owner.state_at_open, outcome) {
        (Some(_), _) => Owner { step: Step::Begin, position: owner.position, ..Owner::default() },
        (None, Outcome::Committed) => Owner { step: Step::Begin, position: owner.position + 1, ..Owner::default() },
        (None, Outcome::Aborted) => Owner { step: Step::Failed, ..owner },
    }
}

impl Model for DirectCommitModel {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        for (number, owner) in world.owners.iter().enumerate() {
            events.push(Event::Step(number));
            if owner.step == Step::AwaitResponse {
                events.push(Event::CommitError(number));
            }
        }
        for (id, txn) in world.txns.iter().enumerate() {
            if txn.destination == DestinationState::Sent {
                events.push(Event::CommitArrives(id));
            }
            if matches!(txn.destination, DestinationState::Open | DestinationState::Sent) {
                events.push(Event::Timeout(id));
            }
            // A mistake must violate a property without an operator's help.
            if txn.state == Some(TxnState::Prepared) && self.mistake.is_none() {
                events.extend(Outcome::ALL.map(|outcome| Event::Force(id, outcome)));
            }
        }
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut world = world.clone();
        match event {
            Event::Step(number) => {
                let owner = self.step(&mut world, number)?;
                // Clearing an ended owner merges states that differ only in what it remembers.
                let has_ended = matches!(owner.step, Step::Failed | Step::Stopped);
                world.owners[number] = if has_ended { Owner { step: owner.step, ..Owner::default() } } else { owner };
            }
            Event::CommitError(number) => world.owners[number].step = Step::EndInDestination,
            Event::CommitArrives(id) => world.txns[id].destination = DestinationState::Committed,
            Event::Timeout(id) => world.txns[id].roll_back(),
            Event::Force(id, outcome) => {
                world.txns[id].state = Some(outcome.ending());
                world.was_forced = true;
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn all_are(world: &World, step: Step) -> bool {
            world.owners.iter().all(|owner| owner.step == step)
        }
        vec![
            Property::always(NO_DUPLICATE, |_, world: &World| {
                (0..BATCHES).all(|batch| {
                    world.txns_of_batch(batch).filter(|txn| txn.destination == DestinationState::Committed).count() <= 1
                })
            }),
            Property::always(NO_LOSS, |_, world: &World| world.has_no_gap()),
            // Once the second sink has published or removed a transaction, the destination must have the same outcome.
            Property::always(SINKS_AGREE, |_, world: &World| {
                let agrees = |txn: &Txn| {
                    (txn.destination == DestinationState::Committed) == (txn.staging == StagingState::Published)
                };
                world.txns.iter().filter(|txn| txn.staging != StagingState::Staged).all(agrees)
            }),
            Property::always(NO_NEEDLESS_STOP, |_, world: &World| {
                world.was_forced || world.owners.iter().all(|owner| owner.step != Step::Stopped)
            }),
            // Once an owner has stopped, no later owner may begin a transaction or finish.
            Property::always("a contradiction stops every later owner", |_, world: &World| {
                let mut later = world.owners.iter().skip_while(|owner| owner.step != Step::Stopped);
                later.all(|owner| !matches!(owner.step, Step::Begin | Step::Finished))
            }),
            // Some state must satisfy each of these, which proves that the search covers the case.
            Property::sometimes("a contradiction stops all owners", |_, world: &World| all_are(world, Step::Stopped)),
            Property::sometimes("a job finishes after a forced outcome", |_, world: &World| {
                world.was_forced && all_are(world, Step::Finished)
            }),
            Property::sometimes("two owners share the input, and a third finishes", |_, world: &World| {
                // Owner 0 commits the first batch, and owner 1 the second.
                [0, BATCHES + 1].iter().all(|id| world.txns[*id].destination == DestinationState::Committed)
                    && world.owners.map(|owner| owner.step) == [Step::Failed, Step::Failed, Step::Finished]
            }),
        ]
    }
}

#[test]
fn every_batch_is_written_once_to_both_sinks() {
    let checked = DirectCommitModel { mistake: None }.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn breaking_any_rule_of_a_direct_commit_violates_a_property() {
    // Each pair is a mistake and a property that it must violate. A "discovery" is the checker's counterexample.
    for (mistake, property) in [
        (Mistake::DecidesUnprepared, NO_DUPLICATE),
        (Mistake::DeciderUnnamed, NO_DUPLICATE),
        (Mistake::FailedPrepareIgnored, NO_DUPLICATE),
        (Mistake::MarkerReadEarly, NO_DUPLICATE),
        (Mistake::MarkerReadEarly, SINKS_AGREE),
        (Mistake::PresumedAfterError(Outcome::Aborted), NO_DUPLICATE),
        (Mistake::PresumedAfterError(Outcome::Committed), NO_LOSS),
        (Mistake::PresumedAtOpen(Outcome::Aborted), NO_DUPLICATE),
        (Mistake::PresumedAtOpen(Outcome::Committed), NO_LOSS),
        (Mistake::PositionFromOpen, NO_DUPLICATE),
    ] {
        let checker = DirectCommitModel { mistake: Some(mistake) }
            .checker()
            .finish_when(HasDiscoveries::AnyOf([property].into()));
        assert!(checker.spawn_bfs().join().discovery(property).is_some(), "{mistake:?} does not violate: {property}");
    }
}
