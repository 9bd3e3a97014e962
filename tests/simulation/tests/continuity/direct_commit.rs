//! Direct commit: three overlapping owners of one client write two batches to a destination that decides, and to a second
//! member that stages. Commits arrive late or never, responses are lost, the destination times transactions out, and an
//! operator forces an outcome. An owner that stops stepping has crashed, and the next owner is its restart.

use ratified_protocol::{Outcome, TxnState};
use ratified_runtime::runtime::decide::{Settlement, settlement};
use stateright::{Checker, HasDiscoveries, Model, Property};

const OWNERS: usize = 3;
const BATCHES: usize = 2;
/// An owner begins each batch at most once, so `owner * BATCHES + batch` is an ascending transaction id.
const TXNS: usize = OWNERS * BATCHES;

const NO_DUPLICATE: &str = "no duplicate";
const NO_LOSS: &str = "no loss";
const MEMBERS_AGREE: &str = "the members agree";
const NO_NEEDLESS_STOP: &str = "only a forced outcome stops the job";

/// A rule of the protocol, as its violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    DecidesUnprepared,
    /// Recovery cannot tell the transaction from a staged one.
    DeciderUnnamed,
    FailedPrepareIgnored,
    MarkerReadEarly,
    PresumedAfterError(Outcome),
    PresumedAtOpen(Outcome),
    PositionFromOpen,
}

/// A transaction of the deciding destination.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Local {
    /// Not begun, or rolled back.
    #[default]
    Absent,
    Open,
    /// The commit is in the network.
    Sent,
    Committed,
}

/// A transaction of the second member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Second {
    #[default]
    Absent,
    Staged,
    Published,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Txn {
    state: Option<TxnState>,
    /// Whether the coordinator has a payload that names the deciding sink.
    is_direct: bool,
    local: Local,
    second: Second,
}

/// An owner's next step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Step {
    #[default]
    Open,
    Begin,
    Prepare,
    SendCommit,
    AwaitResponse,
    EndLocal,
    ReadMarker,
    RecordCommit,
    Publish,
    RecordAbort,
    Remove,
    /// The input is exhausted, and the job exits with success.
    Finished,
    /// Fenced, or ended by an error after which a restart continues.
    Failed,
    /// The coordinator and the destination contradict each other.
    Stopped,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Owner {
    step: Step,
    /// The next batch to read.
    position: usize,
    txn: usize,
    /// While it recovers: the state of `txn` in the response to `open`.
    listed: Option<TxnState>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    /// Owner `n` has epoch `n + 1`.
    epoch: usize,
    txns: [Txn; TXNS],
    owners: [Owner; OWNERS],
    was_forced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Step(usize),
    /// The owner's commit fails or gets no response.
    CommitError(usize),
    CommitArrives(usize),
    /// The destination rolls a transaction back.
    Timeout(usize),
    Force(usize, Outcome),
}

impl World {
    fn of_batch(&self, batch: usize) -> impl Iterator<Item = &Txn> {
        self.txns.iter().skip(batch).step_by(BATCHES)
    }

    /// Whether each owner's position has all earlier batches in both members.
    fn has_no_gap(&self) -> bool {
        let is_written = |txn: &Txn| txn.local == Local::Committed && txn.second == Second::Published;
        let running = self.owners.iter().filter(|owner| matches!(owner.step, Step::Begin | Step::Finished));
        running.flat_map(|owner| 0..owner.position).all(|batch| self.of_batch(batch).any(is_written))
    }

    /// The coordinator's `open`. At most one transaction is unfinished, since each owner finishes it before the next.
    fn open(&mut self, number: usize) -> Owner {
        self.epoch = number + 1;
        for txn in self.txns.iter_mut().filter(|txn| txn.state == Some(TxnState::Open)) {
            txn.state = Some(TxnState::Aborting);
        }
        let is_committed = |txn: &Txn| txn.state.and_then(TxnState::outcome) == Some(Outcome::Committed);
        let position = self.txns.iter().rposition(is_committed).map_or(0, |last| last % BATCHES + 1);
        let Some(txn) = self.txns.iter().position(|txn| txn.state.is_some_and(|state| !state.is_terminal())) else {
            return Owner { step: Step::Begin, position, ..Owner::default() };
        };
        let step = match self.txns[txn] {
            Txn { is_direct: true, .. } => Step::EndLocal,
            Txn { state: Some(TxnState::Committing), .. } => Step::Publish,
            _ => Step::RecordAbort,
        };
        Owner { step, position, txn, listed: self.txns[txn].state }
    }
}

impl Txn {
    fn roll_back(&mut self) {
        if self.local != Local::Committed {
            self.local = Local::Absent;
        }
    }

    fn marker(self) -> Outcome {
        if self.local == Local::Committed { Outcome::Committed } else { Outcome::Aborted }
    }

    /// The coordinator's commit or abort. Returns the outcome, or `None` to a fenced owner.
    fn record(&mut self, outcome: Outcome, is_owner: bool) -> Option<Outcome> {
        if is_owner && self.state?.outcome().is_none() {
            self.state = Some(outcome.ending());
        }
        self.state?.outcome()
    }
}

struct Direct(Option<Mistake>);

impl Direct {
    fn has(&self, mistake: Mistake) -> bool {
        self.0 == Some(mistake)
    }

    fn step(&self, world: &mut World, number: usize) -> Option<Owner> {
        let (owner, is_owner) = (world.owners[number], world.epoch == number + 1);
        let txn = &mut world.txns[owner.txn];
        let step = match owner.step {
            // A first `open` waits for its turn. A repeated one is rejected once the client has a newer owner.
            Step::Open if world.epoch > number + 1 => Step::Failed,
            Step::Open => return (world.epoch >= number).then(|| world.open(number)),
            Step::Begin if owner.position == BATCHES => Step::Finished,
            Step::Begin if !is_owner => Step::Failed,
            Step::Begin => {
                let (id, state) = (number * BATCHES + owner.position, Some(TxnState::Open));
                world.txns[id] = Txn { state, is_direct: false, local: Local::Open, second: Second::Staged };
                return Some(Owner { step: Step::Prepare, txn: id, ..owner });
            }
            Step::Prepare => self.prepare(txn, is_owner),
            Step::SendCommit => {
                if txn.local == Local::Open {
                    txn.local = Local::Sent;
                }
                Step::AwaitResponse
            }
            Step::AwaitResponse => (txn.local == Local::Committed).then_some(Step::RecordCommit)?,
            Step::EndLocal => {
                if !self.has(Mistake::MarkerReadEarly) {
                    txn.roll_back();
                }
                Step::ReadMarker
            }
            Step::ReadMarker => self.settled(owner, txn.marker()),
            Step::RecordCommit => self.record(owner, txn, Outcome::Committed, is_owner),
            Step::RecordAbort => self.record(owner, txn, Outcome::Aborted, is_owner),
            Step::Publish | Step::Remove => return Some(apply(owner, txn)),
            Step::Finished | Step::Failed | Step::Stopped => return None,
        };
        Some(Owner { step, ..owner })
    }

    fn prepare(&self, txn: &mut Txn, is_owner: bool) -> Step {
        if is_owner && !self.has(Mistake::DecidesUnprepared) {
            (txn.state, txn.is_direct) = (Some(TxnState::Prepared), !self.has(Mistake::DeciderUnnamed));
        }
        if is_owner || self.has(Mistake::FailedPrepareIgnored) {
            return Step::SendCommit;
        }
        txn.roll_back();
        Step::Failed
    }

    fn settled(&self, owner: Owner, marker: Outcome) -> Step {
        let found = match (self.0, owner.listed) {
            (Some(Mistake::PresumedAfterError(outcome)), None) | (Some(Mistake::PresumedAtOpen(outcome)), Some(_)) => {
                outcome
            }
            _ => marker,
        };
        match settlement(owner.listed.or(Some(TxnState::Prepared)), found) {
            Settlement::RecordCommit => Step::RecordCommit,
            Settlement::Committed => Step::Publish,
            Settlement::Aborted => Step::RecordAbort,
            Settlement::Missing | Settlement::Unrecorded => Step::Stopped,
        }
    }

    fn record(&self, owner: Owner, txn: &mut Txn, outcome: Outcome, is_owner: bool) -> Step {
        let is_opening = owner.listed.is_some();
        match (outcome, txn.record(outcome, is_owner)) {
            (_, None) => Step::Failed,
            (_, Some(Outcome::Committed)) if is_opening && !self.has(Mistake::PositionFromOpen) => Step::Open,
            (Outcome::Committed, Some(Outcome::Committed)) => Step::Publish,
            (Outcome::Aborted, Some(Outcome::Aborted)) => Step::Remove,
            _ => Step::Stopped,
        }
    }
}

/// Applies the outcome in the second member, and acknowledges it.
fn apply(owner: Owner, txn: &mut Txn) -> Owner {
    let outcome = if owner.step == Step::Publish { Outcome::Committed } else { Outcome::Aborted };
    txn.state = Some(outcome.terminal());
    if txn.second == Second::Staged {
        txn.second = if outcome == Outcome::Committed { Second::Published } else { Second::Absent };
    }
    match (owner.listed, outcome) {
        (Some(_), _) => Owner { step: Step::Begin, position: owner.position, ..Owner::default() },
        (None, Outcome::Committed) => Owner { step: Step::Begin, position: owner.position + 1, ..Owner::default() },
        (None, Outcome::Aborted) => Owner { step: Step::Failed, ..owner },
    }
}

impl Model for Direct {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        for (number, owner) in world.owners.iter().enumerate() {
            events.push(Event::Step(number));
            events.extend((owner.step == Step::AwaitResponse).then_some(Event::CommitError(number)));
        }
        for (id, txn) in world.txns.iter().enumerate() {
            events.extend((txn.local == Local::Sent).then_some(Event::CommitArrives(id)));
            events.extend(matches!(txn.local, Local::Open | Local::Sent).then_some(Event::Timeout(id)));
            // A mistake must show without an operator.
            if txn.state == Some(TxnState::Prepared) && self.0.is_none() {
                events.extend(Outcome::ALL.map(|outcome| Event::Force(id, outcome)));
            }
        }
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut world = world.clone();
        match event {
            Event::Step(number) => {
                let owner = self.step(&mut world, number)?;
                let has_ended = matches!(owner.step, Step::Failed | Step::Stopped);
                world.owners[number] = if has_ended { Owner { step: owner.step, ..Owner::default() } } else { owner };
            }
            Event::CommitError(number) => world.owners[number].step = Step::EndLocal,
            Event::CommitArrives(id) => world.txns[id].local = Local::Committed,
            Event::Timeout(id) => world.txns[id].roll_back(),
            Event::Force(id, outcome) => (world.txns[id].state, world.was_forced) = (Some(outcome.ending()), true),
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn all_are(world: &World, step: Step) -> bool {
            world.owners.iter().all(|owner| owner.step == step)
        }
        vec![
            Property::always(NO_DUPLICATE, |_, world: &World| {
                (0..BATCHES).all(|batch| world.of_batch(batch).filter(|txn| txn.local == Local::Committed).count() <= 1)
            }),
            Property::always(NO_LOSS, |_, world: &World| world.has_no_gap()),
            Property::always(MEMBERS_AGREE, |_, world: &World| {
                let agrees = |txn: &Txn| (txn.local == Local::Committed) == (txn.second == Second::Published);
                world.txns.iter().filter(|txn| txn.second != Second::Staged).all(agrees)
            }),
            Property::always(NO_NEEDLESS_STOP, |_, world: &World| {
                world.was_forced || world.owners.iter().all(|owner| owner.step != Step::Stopped)
            }),
            Property::always("a contradiction stops every later owner", |_, world: &World| {
                let mut later = world.owners.iter().skip_while(|owner| owner.step != Step::Stopped);
                later.all(|owner| !matches!(owner.step, Step::Begin | Step::Finished))
            }),
            Property::sometimes("a contradiction stops all owners", |_, world: &World| all_are(world, Step::Stopped)),
            Property::sometimes("a job finishes after a forced outcome", |_, world: &World| {
                world.was_forced && all_are(world, Step::Finished)
            }),
            Property::sometimes("two owners share the input, and a third finishes", |_, world: &World| {
                [0, BATCHES + 1].iter().all(|id| world.txns[*id].local == Local::Committed)
                    && world.owners.map(|owner| owner.step) == [Step::Failed, Step::Failed, Step::Finished]
            }),
        ]
    }
}

#[test]
fn every_batch_is_written_once_to_both_members() {
    let checked = Direct(None).checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn each_rule_of_a_direct_commit_is_needed() {
    for (mistake, broken) in [
        (Mistake::DecidesUnprepared, NO_DUPLICATE),
        (Mistake::DeciderUnnamed, NO_DUPLICATE),
        (Mistake::FailedPrepareIgnored, NO_DUPLICATE),
        (Mistake::MarkerReadEarly, NO_DUPLICATE),
        (Mistake::MarkerReadEarly, MEMBERS_AGREE),
        (Mistake::PresumedAfterError(Outcome::Aborted), NO_DUPLICATE),
        (Mistake::PresumedAfterError(Outcome::Committed), NO_LOSS),
        (Mistake::PresumedAtOpen(Outcome::Aborted), NO_DUPLICATE),
        (Mistake::PresumedAtOpen(Outcome::Committed), NO_LOSS),
        (Mistake::PositionFromOpen, NO_DUPLICATE),
    ] {
        let checker = Direct(Some(mistake)).checker().finish_when(HasDiscoveries::AnyOf([broken].into()));
        assert!(checker.spawn_bfs().join().discovery(broken).is_some(), "{mistake:?} does not break: {broken}");
    }
}
