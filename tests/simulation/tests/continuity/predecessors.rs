//! Rule 2: a job publishes three commits, while a proxy fails its destination over to any earlier state, twice. The sink
//! has commit markers, as PostgreSQL does.

use stateright::{Checker, Model, Property};

const COMMITS: u8 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Step {
    Stage,
    /// The predecessor's `done` record.
    CheckRecords,
    /// The sink's own marker of the predecessor.
    Verify,
    Publish,
    PutDone,
}

use Step::*;

const PROTOCOL: [Step; 5] = [CheckRecords, Verify, Publish, CheckRecords, PutDone];

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    /// What the destination has applied, in order.
    log: Vec<(Step, u8)>,
    staged: u8,
    /// The commit that is being published, and its next step.
    next: (u8, usize),
    failovers: u8,
    /// Whether a predecessor passed both checks while an earlier commit was missing.
    has_hidden_gap: bool,
}

#[derive(Debug, Clone, PartialEq)]
enum Event {
    Stage,
    Publish,
    FailOver(usize),
}

struct Predecessors(Vec<Step>);

impl Model for Predecessors {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Event>) {
        actions.extend((world.staged < COMMITS).then_some(Event::Stage));
        actions.extend((world.next.0 < world.staged).then_some(Event::Publish));
        actions.extend((0..world.log.len()).filter(|_| world.failovers < 2).map(Event::FailOver));
    }

    /// A failed check has no successor: the job stops.
    fn next_state(&self, before: &World, event: Event) -> Option<World> {
        let (mut world, (commit, index)) = (before.clone(), before.next);
        let has = |step, commit| before.log.contains(&(step, commit));
        match event {
            Event::FailOver(length) => {
                (world.log, world.failovers) = (before.log[..length].to_vec(), world.failovers + 1)
            }
            Event::Stage => {
                world.log.push((Stage, world.staged));
                world.staged += 1;
            }
            Event::Publish => {
                match (self.0[index], commit.checked_sub(1)) {
                    (CheckRecords, Some(previous)) if !has(PutDone, previous) => return None,
                    (Verify, Some(previous)) if !has(Publish, previous) => return None,
                    (Publish, _) if !has(Stage, commit) => return None,
                    (step @ (Publish | PutDone), _) => world.log.push((step, commit)),
                    _ => {}
                }
                let passes = |previous| has(PutDone, previous) && (has(Publish, previous) || !self.0.contains(&Verify));
                world.has_hidden_gap |=
                    index == 0 && commit > 0 && passes(commit - 1) && (0..commit).any(|commit| !has(Publish, commit));
                world.next = if index + 1 == self.0.len() { (commit + 1, 0) } else { (commit, index + 1) };
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("no hidden gap", |_, world: &World| !world.has_hidden_gap),
            Property::sometimes("the job ends", |_, world: &World| world.next.0 == COMMITS),
        ]
    }
}

#[test]
fn a_commit_that_passes_its_checks_has_all_earlier_ones() {
    Predecessors(PROTOCOL.to_vec()).checker().spawn_bfs().join().assert_properties();
}

#[test]
fn the_marker_and_the_second_check_are_needed() {
    for omitted in [1, 3] {
        let mut steps = PROTOCOL.to_vec();
        steps.remove(omitted);
        let checked = Predecessors(steps).checker().spawn_bfs().join();
        assert!(checked.discovery("no hidden gap").is_some(), "step {omitted} can be omitted");
    }
}
