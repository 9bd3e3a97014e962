//! Three owners write two batches with the runtime's [`CommitRecord`], to a destination that fails over once. A process
//! that stops stepping has crashed or is frozen.
#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

use ratified_protocol::TxnId;
use ratified_runtime::CommitRecord;
use stateright::{Checker, HasDiscoveries, Model, Property};

const PROCESSES: usize = 3;
const BATCHES: u8 = 2;
const IN_ORDER: &str = "no gap and no duplicate";
const OUTCOMES_HOLD: &str = "no aborted transaction commits";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    PredecessorNotChecked,
    PreparedBeforeHolding,
    OpenDoesNotWait,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Step {
    #[default]
    Raise,
    Claim,
    Fence,
    Settle,
    Hold,
    Prepare,
    Decide,
    Record,
    Ended,
}

/// A batch and the process that writes it. Ids ascend with the batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Txn {
    batch: u8,
    process: usize,
}

impl Txn {
    fn number(self) -> usize {
        usize::from(self.batch) * PROCESSES + self.process
    }

    fn id(self) -> TxnId {
        format!("01920000-0000-7000-8000-{:012x}", self.number() + 1).parse().unwrap()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Process {
    step: Step,
    last: Option<Txn>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Coordinator {
    owner: Option<usize>,
    last: Option<Txn>,
    prepared: Option<Txn>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Destination {
    claim: Option<usize>,
    /// A bit for each of [`Records::keys`].
    keys: u16,
    commits: Vec<Txn>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
enum Standby {
    #[default]
    InSync,
    Behind(Destination),
    Promoted,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    destination: Destination,
    /// The process whose open transaction holds the record.
    holder: Option<usize>,
    standby: Standby,
    coordinators: [Coordinator; 2],
    /// A bit for each transaction number.
    aborted: u8,
    processes: [Process; PROCESSES],
}

struct Records {
    /// The coordinator of each process.
    coordinators: [usize; PROCESSES],
    mistake: Option<Mistake>,
    keys: Vec<String>,
}

impl Records {
    fn new(coordinators: [usize; PROCESSES], mistake: Option<Mistake>) -> Self {
        let txns = (0..BATCHES).flat_map(|batch| (0..PROCESSES).map(move |process| Txn { batch, process }));
        let keys = txns.flat_map(|txn| ["commit", "done"].map(|kind| format!("{kind}_{}", txn.id()))).collect();
        Self { coordinators, mistake, keys }
    }

    fn passes(&self, record: &CommitRecord, destination: &Destination) -> bool {
        let mut keys: Vec<_> = destination.claim.iter().map(usize::to_string).collect();
        if self.mistake == Some(Mistake::PredecessorNotChecked) {
            return keys == [record.claim()];
        }
        let stored = self.keys.iter().enumerate().filter(|(bit, _)| destination.keys & (1 << bit) != 0);
        let ranges = record.key_ranges();
        keys.extend(stored.map(|(_, key)| key.clone()).filter(|key| ranges.iter().any(|range| range.contains(key))));
        record.check(&keys).is_ok()
    }

    fn commit(&self, record: CommitRecord, txn: Txn, destination: &mut Destination) {
        for (key, value) in record.prepared(Vec::new(), true).changes() {
            let bit = 1 << self.keys.iter().position(|known| *known == key).unwrap();
            destination.keys = if value.is_some() { destination.keys | bit } else { destination.keys & !bit };
        }
        destination.commits.push(txn);
    }

    /// Returns the next step, or `None` while the process waits.
    fn step(&self, world: &mut World, number: usize) -> Option<Step> {
        let process = &mut world.processes[number];
        let coordinator = &mut world.coordinators[self.coordinators[number]];
        let txn = Txn { batch: process.last.map_or(0, |last| last.batch + 1), process: number };
        let record = || CommitRecord::new(number.to_string(), txn.id(), process.last.map(Txn::id));
        let [first, second] = match self.mistake {
            Some(Mistake::PreparedBeforeHolding) => [Step::Prepare, Step::Hold],
            _ => [Step::Hold, Step::Prepare],
        };
        let after = |step: Step| if step == first { second } else { Step::Decide };
        let begin = |last: Txn| if last.batch + 1 == BATCHES { Step::Ended } else { first };
        Some(match process.step {
            Step::Raise => {
                coordinator.owner = Some(number);
                Step::Claim
            }
            Step::Claim => {
                world.destination.claim = Some(number);
                Step::Fence
            }
            Step::Fence => {
                world.holder.take_if(|_| self.mistake != Some(Mistake::OpenDoesNotWait));
                Step::Settle
            }
            Step::Settle | Step::Prepare | Step::Record if coordinator.owner != Some(number) => Step::Ended,
            Step::Settle | Step::Record => {
                match coordinator.prepared.take() {
                    Some(txn) if process.step == Step::Record || world.destination.commits.contains(&txn) => {
                        coordinator.last = Some(txn);
                    }
                    Some(txn) => world.aborted |= 1 << txn.number(),
                    None => {}
                }
                process.last = coordinator.last;
                process.last.map_or(first, begin)
            }
            Step::Hold if world.holder.is_some() => return None,
            Step::Hold if !self.passes(&record(), &world.destination) => Step::Ended,
            Step::Hold => {
                world.holder = Some(number);
                after(Step::Hold)
            }
            Step::Prepare => {
                coordinator.prepared = Some(txn);
                after(Step::Prepare)
            }
            Step::Decide if world.holder != Some(number) => Step::Ended,
            Step::Decide => {
                self.commit(record(), txn, &mut world.destination);
                world.holder = None;
                Step::Record
            }
            Step::Ended => return None,
        })
    }
}

impl Model for Records {
    type State = World;
    /// A process, or else the standby.
    type Action = Option<usize>;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Option<usize>>) {
        // The processes are alike, so they may as well start in order.
        let may_step = |number: &usize| *number == 0 || world.processes[number - 1].step != Step::Raise;
        actions.extend((0..PROCESSES).filter(may_step).map(Some).chain([None]));
    }

    fn next_state(&self, world: &World, action: Option<usize>) -> Option<World> {
        let mut world = world.clone();
        match (action, world.standby.clone()) {
            (Some(number), _) => {
                world.processes[number].step = self.step(&mut world, number)?;
                if world.processes[number].step == Step::Ended {
                    world.holder.take_if(|holder| *holder == number);
                    world.processes[number].last = None;
                }
            }
            (None, Standby::InSync) => world.standby = Standby::Behind(world.destination.clone()),
            (None, Standby::Behind(destination)) => {
                world = World { destination, holder: None, standby: Standby::Promoted, ..world };
            }
            (None, Standby::Promoted) => return None,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(IN_ORDER, |_, world: &World| {
                world.destination.commits.iter().zip(0..).all(|(txn, batch)| txn.batch == batch)
            }),
            Property::always(OUTCOMES_HOLD, |_, world: &World| {
                world.destination.commits.iter().all(|txn| world.aborted & (1 << txn.number()) == 0)
            }),
            Property::sometimes(
                "a successor continues",
                |_, world: &World| matches!(world.destination.commits[..], [first, second] if first.process != second.process),
            ),
        ]
    }
}

#[test]
fn every_batch_is_committed_once_and_in_order() {
    for coordinators in [[0, 0, 0], [0, 1, 0]] {
        let checked = Records::new(coordinators, None).checker().spawn_bfs().join();
        println!("{coordinators:?}: {} states", checked.unique_state_count());
        checked.assert_properties();
    }
}

#[test]
fn each_rule_of_the_record_is_needed() {
    for (mistake, property) in [
        (Mistake::PredecessorNotChecked, IN_ORDER),
        (Mistake::PreparedBeforeHolding, OUTCOMES_HOLD),
        (Mistake::OpenDoesNotWait, OUTCOMES_HOLD),
    ] {
        let checker = Records::new([0, 0, 0], Some(mistake)).checker().finish_when(HasDiscoveries::AnyFailures);
        assert!(checker.spawn_bfs().join().discovery(property).is_some(), "{mistake:?} is harmless");
    }
}
