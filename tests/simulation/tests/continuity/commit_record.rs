//! Model-checks the SDK's [`CommitRecord`], which detects a second copy of a job and a database that lost commits.
//!
//! The job writes batches to a database, the *destination*, whose own transaction decides each outcome. The coordinator
//! only records the outcome, and fences the job's earlier processes with an epoch.
//!
//! Epochs cannot stop a copy of the job that uses another coordinator, and do not reveal that the destination has lost
//! commits. The *commit record* covers both cases. It is a few keys in the destination. One key, the *claim*, names the
//! process that owns the job. The others name the last commit. Each transaction locks the record, and checks that it
//! names this process and the commit that this process expects, its *predecessor*. The transaction then updates the
//! record together with its output.
//!
//! In this model, three processes compete to write two batches, and the destination fails over once to a stale standby.
//! A process that takes no more steps has crashed or is frozen. Stateright explores every order of the events.
#![allow(clippy::unwrap_used, reason = "a failure here is a failed test")]

use ratified_protocol::TxnId;
use ratified_runtime::spi::CommitRecord;
use stateright::{Checker, HasDiscoveries, Model, Property};

const PROCESSES: usize = 3;
const BATCHES: u8 = 2;
const IN_ORDER: &str = "no gap and no duplicate";
const ABORT_IS_FINAL: &str = "no aborted transaction commits";

/// A deliberate violation of one rule of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// A transaction checks only the owner, and not the previous commit. If a failover has lost batch 0, the owner
    /// still commits batch 1, which leaves a gap.
    PredecessorNotChecked,
    /// A transaction prepares at the coordinator before it has locked the record. A new owner then finds no lock holder
    /// to roll back, and aborts the transaction at the coordinator. If a failover restores the old claim, the old owner
    /// passes the record's check, and commits the aborted transaction.
    PreparedBeforeLocking,
    /// A new owner neither waits for nor ends the transaction that has locked the record. It sees no commit and aborts
    /// that transaction at the coordinator, but the destination can still commit it.
    OpenDoesNotWait,
}

/// A process's next step. The first four start the job, and the next four repeat for each batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Step {
    /// Registers as the job's owner at the coordinator, which fences the previous owner there.
    #[default]
    OpenClient,
    /// Writes itself into the record as the owner.
    Claim,
    /// Rolls back the destination's transaction that has locked the record, if any, so that it cannot commit later.
    Fence,
    /// Commits the previous owner's prepared transaction at the coordinator if the destination has it, and otherwise
    /// aborts it. Then reads the last commit, after which this process continues.
    Recover,
    /// Locks and checks the record in a new transaction of the destination.
    LockRecord,
    /// Prepares the transaction at the coordinator.
    Prepare,
    /// Commits the batch and the new record in the destination.
    Commit,
    /// Reports the commit to the coordinator.
    ReportCommit,
    /// The process has finished or failed.
    Ended,
}

/// A batch and the process that writes it. Ids ascend with the batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Txn {
    batch: u8,
    process: usize,
}

impl Txn {
    /// Returns a unique index, which ascends with the batch.
    fn number(self) -> usize {
        usize::from(self.batch) * PROCESSES + self.process
    }

    /// Returns a UUIDv7 that ends in `number() + 1`.
    fn id(self) -> TxnId {
        format!("01920000-0000-7000-8000-{:012x}", self.number() + 1).parse().unwrap()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Process {
    step: Step,
    /// The commit after which this process continues.
    last_committed: Option<Txn>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Coordinator {
    /// The process with the current epoch.
    owner: Option<usize>,
    last_committed: Option<Txn>,
    prepared: Option<Txn>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Destination {
    /// The process that the record names as the owner.
    claim: Option<usize>,
    /// The record's other keys, as a bit set: bit `i` is set if key `i` of [`CommitRecordModel::all_keys`] is stored.
    key_bits: u16,
    /// The job's output: the committed transactions, in order.
    commits: Vec<Txn>,
}

/// The destination's asynchronous replica.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
enum Standby {
    #[default]
    InSync,
    /// Replication has stopped at this state.
    Behind(Destination),
    /// The standby has replaced the destination. All writes since replication stopped are lost.
    Promoted,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    destination: Destination,
    /// The process whose open transaction has locked the record.
    lock_holder: Option<usize>,
    standby: Standby,
    /// Two independent coordinators. Only a misconfigured copy of the job uses the second.
    coordinators: [Coordinator; 2],
    /// The transactions that a coordinator has aborted, with one bit for each [`Txn::number`].
    aborted_bits: u8,
    processes: [Process; PROCESSES],
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    /// The process with this number takes its next step.
    Step(usize),
    /// The standby falls behind, or is promoted if it is already behind.
    AdvanceStandby,
}

struct CommitRecordModel {
    /// The coordinator that each process uses. Epochs cannot fence a process that uses a different one.
    coordinator_of: [usize; PROCESSES],
    mistake: Option<Mistake>,
    /// Every key besides the claim that the record can contain: `commit_ID` and `done_ID` for each transaction. The
    /// first proves the commit, and the second says that all of the job's sinks have published it.
    all_keys: Vec<String>,
}

impl CommitRecordModel {
    fn new(coordinator_of: [usize; PROCESSES], mistake: Option<Mistake>) -> Self {
        let txns = (0..BATCHES).flat_map(|batch| (0..PROCESSES).map(move |process| Txn { batch, process }));
        let all_keys = txns.flat_map(|txn| ["commit", "done"].map(|kind| format!("{kind}_{}", txn.id()))).collect();
        Self { coordinator_of, mistake, all_keys }
    }

    /// Reads the record's keys from the destination as a sink would, and runs the real check on them.
    fn passes_check(&self, record: &CommitRecord, destination: &Destination) -> bool {
        // The claim's key is the owner's process number. `record.claim()` is the key that this process expects.
        let mut keys: Vec<_> = destination.claim.iter().map(usize::to_string).collect();
        if self.mistake == Some(Mistake::PredecessorNotChecked) {
            return keys == [record.claim()];
        }
        // Add the stored keys within the ranges that the check needs to read.
        let ranges = record.key_ranges();
        for (bit, key) in self.all_keys.iter().enumerate() {
            let is_stored = destination.key_bits & (1 << bit) != 0;
            if is_stored && ranges.iter().any(|range| range.contains(key)) {
                keys.push(key.clone());
            }
        }
        record.check(&keys).is_ok()
    }

    /// Applies the record's key changes and the transaction's batch to the destination.
    fn commit(&self, record: CommitRecord, txn: Txn, destination: &mut Destination) {
        // `changes` lists the keys to store (`Some`) and to delete (`None`). The model ignores their values, so it
        // passes an empty one. `true` says that the job has no other sink to wait for.
        for (key, value) in record.prepared(Vec::new(), true).changes() {
            let bit = 1 << self.all_keys.iter().position(|known| *known == key).unwrap();
            if value.is_some() {
                destination.key_bits |= bit;
            } else {
                destination.key_bits &= !bit;
            }
        }
        destination.commits.push(txn);
    }

    /// Executes the current step of process `number`. Returns its next step, or `None` if it is blocked or has ended.
    fn step(&self, world: &mut World, number: usize) -> Option<Step> {
        let process = &mut world.processes[number];
        let coordinator = &mut world.coordinators[self.coordinator_of[number]];
        // The process's current transaction writes the batch after its predecessor's.
        let predecessor = process.last_committed;
        let txn = Txn { batch: predecessor.map_or(0, |last| last.batch + 1), process: number };
        let record = || CommitRecord::new(number.to_string(), txn.id(), predecessor.map(Txn::id));
        // A batch locks and then prepares. One mistake swaps these two steps.
        let [first_step, second_step] = match self.mistake {
            Some(Mistake::PreparedBeforeLocking) => [Step::Prepare, Step::LockRecord],
            _ => [Step::LockRecord, Step::Prepare],
        };
        let step_after = |step: Step| if step == first_step { second_step } else { Step::Commit };
        Some(match process.step {
            Step::OpenClient => {
                coordinator.owner = Some(number);
                Step::Claim
            }
            Step::Claim => {
                world.destination.claim = Some(number);
                Step::Fence
            }
            Step::Fence => {
                if self.mistake != Some(Mistake::OpenDoesNotWait) {
                    world.lock_holder = None;
                }
                Step::Recover
            }
            // The coordinator rejects the calls of a fenced process.
            Step::Recover | Step::Prepare | Step::ReportCommit if coordinator.owner != Some(number) => Step::Ended,
            // Both steps finish the coordinator's prepared transaction: as committed if the destination has committed
            // it, and otherwise as aborted. The process then continues after the coordinator's last commit.
            Step::Recover | Step::ReportCommit => {
                if let Some(prepared) = coordinator.prepared.take() {
                    if process.step == Step::ReportCommit || world.destination.commits.contains(&prepared) {
                        coordinator.last_committed = Some(prepared);
                    } else {
                        world.aborted_bits |= 1 << prepared.number();
                    }
                }
                process.last_committed = coordinator.last_committed;
                let is_input_exhausted = process.last_committed.is_some_and(|last| last.batch + 1 == BATCHES);
                if is_input_exhausted { Step::Ended } else { first_step }
            }
            // Wait while another process holds the lock. Then stop if the record names another owner or commit.
            Step::LockRecord if world.lock_holder.is_some() => return None,
            Step::LockRecord if !self.passes_check(&record(), &world.destination) => Step::Ended,
            Step::LockRecord => {
                world.lock_holder = Some(number);
                step_after(Step::LockRecord)
            }
            Step::Prepare => {
                coordinator.prepared = Some(txn);
                step_after(Step::Prepare)
            }
            // A new owner or a failover has ended this process's transaction in the destination.
            Step::Commit if world.lock_holder != Some(number) => Step::Ended,
            Step::Commit => {
                self.commit(record(), txn, &mut world.destination);
                world.lock_holder = None;
                Step::ReportCommit
            }
            Step::Ended => return None,
        })
    }
}

impl Model for CommitRecordModel {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        for number in 0..PROCESSES {
            // The processes are interchangeable, so it is enough to let them start in order.
            if number == 0 || world.processes[number - 1].step != Step::OpenClient {
                events.push(Event::Step(number));
            }
        }
        events.push(Event::AdvanceStandby);
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut world = world.clone();
        match event {
            Event::Step(number) => {
                let next_step = self.step(&mut world, number)?;
                world.processes[number].step = next_step;
                if next_step == Step::Ended {
                    if world.lock_holder == Some(number) {
                        world.lock_holder = None;
                    }
                    // Clearing the position merges states that differ only in what an ended process remembers.
                    world.processes[number].last_committed = None;
                }
            }
            Event::AdvanceStandby => match world.standby.clone() {
                Standby::InSync => world.standby = Standby::Behind(world.destination.clone()),
                Standby::Behind(stale) => {
                    world.destination = stale;
                    world.lock_holder = None;
                    world.standby = Standby::Promoted;
                }
                Standby::Promoted => return None,
            },
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            // The destination's commit number `n` must be batch `n`.
            Property::always(IN_ORDER, |_, world: &World| {
                world.destination.commits.iter().zip(0..).all(|(txn, batch)| txn.batch == batch)
            }),
            // The destination must have no transaction that a coordinator has aborted.
            Property::always(ABORT_IS_FINAL, |_, world: &World| {
                world.destination.commits.iter().all(|txn| world.aborted_bits & (1 << txn.number()) == 0)
            }),
            // Some state must satisfy this, which proves that the search covers a takeover.
            Property::sometimes("a second process continues after the first one's commit", |_, world: &World| {
                let commits = &world.destination.commits[..];
                matches!(commits, [first, second] if first.process != second.process)
            }),
        ]
    }
}

#[test]
fn every_batch_is_committed_once_and_in_order() {
    // Element `i` of each array is the coordinator that process `i` uses. In the second array, process 1 is a copy of
    // the job that uses another coordinator, so only the record can stop it.
    for coordinators in [[0, 0, 0], [0, 1, 0]] {
        let checked = CommitRecordModel::new(coordinators, None).checker().spawn_bfs().join();
        println!("{coordinators:?}: {} states", checked.unique_state_count());
        checked.assert_properties();
    }
}

#[test]
fn breaking_any_rule_of_the_record_violates_a_property() {
    // Each pair is a mistake and the property that it must violate. A "discovery" is the checker's counterexample.
    for (mistake, property) in [
        (Mistake::PredecessorNotChecked, IN_ORDER),
        (Mistake::PreparedBeforeLocking, ABORT_IS_FINAL),
        (Mistake::OpenDoesNotWait, ABORT_IS_FINAL),
    ] {
        let checker =
            CommitRecordModel::new([0, 0, 0], Some(mistake)).checker().finish_when(HasDiscoveries::AnyFailures);
        assert!(checker.spawn_bfs().join().discovery(property).is_some(), "{mistake:?} does not violate: {property}");
    }
}
