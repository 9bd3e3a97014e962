//! Model-checks the rules of the commit row, which `sdk/runtime/src/connector/commit_row/mod.rs` lists.
//!
//! The destination has one row with an owner's token and the last commit. Unlike in `commit_record.rs`, a transaction
//! locks nothing: it compares the row when it begins, and replaces it by compare-and-set when it commits. The row names
//! no earlier commit.
//!
//! Three processes compete to write three batches. Either the destination fails over to a stale standby, or the
//! coordinator is restored from a backup. A process that takes no more steps has crashed or is frozen.

use stateright::{Checker, HasDiscoveries, Model, Property};

const PROCESSES: usize = 3;
const BATCHES: u8 = 3;
const IN_ORDER: &str = "no gap and no duplicate";
const ABORT_IS_FINAL: &str = "no aborted transaction is committed";

/// A deliberate violation of one rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    /// A commit overwrites the row, so two owners commit the same batch.
    NoComparison,
    /// A transaction is prepared before it begins. A successor aborts it, and a failover restores the row it needs.
    PreparedBeforeBegin,
    /// A new owner only reads the row, so the transaction that it aborts can still commit.
    TokenKept,
    /// A prepared transaction counts as aborted unless the row has it, although a later commit may have replaced it.
    OlderIdAborted,
}

/// The system that loses its latest writes once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    Failover,
    CoordinatorRestore,
}

/// A process's next step. The first three start the job, and the next four repeat for each batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Step {
    #[default]
    OpenClient,
    SwapToken,
    /// Settles the prepared transaction by the row, and stops unless the row has the coordinator's last commit.
    Recover,
    Begin,
    Prepare,
    Commit,
    ReportCommit,
    Ended,
}

/// Ids ascend with the batch, and then with the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Txn {
    batch: u8,
    process: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Row {
    token: Option<usize>,
    last: Option<Txn>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Process {
    step: Step,
    /// The row as this process has last read or written it.
    row: Row,
    /// A failover closes the connection of an open transaction.
    is_connected: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Coordinator {
    owner: Option<usize>,
    last_committed: Option<Txn>,
    prepared: Option<Txn>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Destination {
    row: Row,
    commits: Vec<Txn>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
enum Backup {
    #[default]
    NotTaken,
    OfDestination(Destination),
    OfCoordinator(Coordinator),
    Restored,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    destination: Destination,
    coordinator: Coordinator,
    backup: Backup,
    aborted: Vec<Txn>,
    processes: [Process; PROCESSES],
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Step(usize),
    /// Takes the backup, or restores it.
    AdvanceBackup,
}

struct CommitRowModel {
    loss: Loss,
    mistake: Option<Mistake>,
}

impl CommitRowModel {
    fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    /// The first two steps of a batch.
    fn order(&self) -> [Step; 2] {
        if self.makes(Mistake::PreparedBeforeBegin) {
            [Step::Prepare, Step::Begin]
        } else {
            [Step::Begin, Step::Prepare]
        }
    }

    fn next_batch(&self, row: Row) -> Step {
        if row.last.is_some_and(|last| last.batch + 1 == BATCHES) { Step::Ended } else { self.order()[0] }
    }

    fn recover(&self, world: &mut World, number: usize) -> Step {
        let row = world.processes[number].row;
        let coordinator = &mut world.coordinator;
        match coordinator.prepared {
            Some(prepared) if row.last == Some(prepared) => coordinator.last_committed = Some(prepared),
            Some(prepared) if row.last > Some(prepared) && !self.makes(Mistake::OlderIdAborted) => return Step::Ended,
            Some(prepared) => world.aborted.push(prepared),
            None => {}
        }
        coordinator.prepared = None;
        if row.last == coordinator.last_committed { self.next_batch(row) } else { Step::Ended }
    }

    /// Executes the current step of a process, and returns its next one.
    fn step(&self, world: &mut World, number: usize) -> Option<Step> {
        let process = &mut world.processes[number];
        let stored = &mut world.destination.row;
        let txn = Txn { batch: process.row.last.map_or(0, |last| last.batch + 1), process: number };
        let [first, second] = self.order();
        let after = |step: Step| if step == first { second } else { Step::Commit };
        Some(match process.step {
            Step::OpenClient => {
                world.coordinator.owner = Some(number);
                Step::SwapToken
            }
            Step::SwapToken => {
                if !self.makes(Mistake::TokenKept) {
                    stored.token = Some(number);
                }
                process.row = *stored;
                Step::Recover
            }
            Step::Recover | Step::Prepare | Step::ReportCommit if world.coordinator.owner != Some(number) => {
                Step::Ended
            }
            Step::Recover => self.recover(world, number),
            Step::Begin if *stored != process.row => Step::Ended,
            Step::Begin => {
                process.is_connected = true;
                after(Step::Begin)
            }
            Step::Prepare => {
                world.coordinator.prepared = Some(txn);
                after(Step::Prepare)
            }
            Step::Commit if !process.is_connected => Step::Ended,
            Step::Commit if *stored != process.row && !self.makes(Mistake::NoComparison) => Step::Ended,
            Step::Commit => {
                process.row.last = Some(txn);
                process.is_connected = false;
                *stored = process.row;
                world.destination.commits.push(txn);
                Step::ReportCommit
            }
            Step::ReportCommit => {
                world.coordinator.last_committed = world.coordinator.prepared.take();
                self.next_batch(process.row)
            }
            Step::Ended => return None,
        })
    }

    fn advance_backup(&self, world: &mut World) -> Option<()> {
        world.backup = match (world.backup.clone(), self.loss) {
            (Backup::NotTaken, Loss::Failover) => Backup::OfDestination(world.destination.clone()),
            (Backup::NotTaken, Loss::CoordinatorRestore) => Backup::OfCoordinator(world.coordinator),
            (Backup::OfDestination(stale), _) => {
                world.destination = stale;
                for process in &mut world.processes {
                    process.is_connected = false;
                }
                Backup::Restored
            }
            (Backup::OfCoordinator(stale), _) => {
                // A restored store accepts no earlier epoch.
                world.coordinator = Coordinator { owner: None, ..stale };
                Backup::Restored
            }
            (Backup::Restored, _) => return None,
        };
        Some(())
    }
}

impl Model for CommitRowModel {
    type State = World;
    type Action = Event;

    fn init_states(&self) -> Vec<World> {
        vec![World::default()]
    }

    fn actions(&self, world: &World, events: &mut Vec<Event>) {
        // The processes are interchangeable, so it is enough to let them start in order.
        let may_step = |number: &usize| *number == 0 || world.processes[number - 1].step != Step::OpenClient;
        events.extend((0..PROCESSES).filter(may_step).map(Event::Step));
        events.push(Event::AdvanceBackup);
    }

    fn next_state(&self, world: &World, event: Event) -> Option<World> {
        let mut world = world.clone();
        match event {
            Event::Step(number) => match self.step(&mut world, number)? {
                // This merges states that differ only in what an ended process remembers.
                Step::Ended => world.processes[number] = Process { step: Step::Ended, ..Process::default() },
                next => world.processes[number].step = next,
            },
            Event::AdvanceBackup => self.advance_backup(&mut world)?,
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(IN_ORDER, |_, world: &World| {
                world.destination.commits.iter().zip(0..).all(|(txn, batch)| txn.batch == batch)
            }),
            Property::always(ABORT_IS_FINAL, |_, world: &World| {
                world.destination.commits.iter().all(|txn| !world.aborted.contains(txn))
            }),
            Property::sometimes("each process commits one batch", |_, world: &World| {
                world.destination.commits.iter().map(|txn| txn.process).eq(0..PROCESSES)
            }),
        ]
    }
}

#[test]
fn every_batch_is_committed_once_and_in_order() {
    for loss in [Loss::Failover, Loss::CoordinatorRestore] {
        CommitRowModel { loss, mistake: None }.checker().spawn_bfs().join().assert_properties();
    }
}

#[test]
fn breaking_any_rule_of_the_row_violates_a_property() {
    for (mistake, loss, property) in [
        (Mistake::NoComparison, Loss::Failover, IN_ORDER),
        (Mistake::PreparedBeforeBegin, Loss::Failover, ABORT_IS_FINAL),
        (Mistake::TokenKept, Loss::Failover, ABORT_IS_FINAL),
        (Mistake::OlderIdAborted, Loss::CoordinatorRestore, ABORT_IS_FINAL),
    ] {
        let finish = HasDiscoveries::AllOf([property].into());
        let checked = CommitRowModel { loss, mistake: Some(mistake) }.checker().finish_when(finish).spawn_bfs().join();
        assert!(checked.discovery(property).is_some(), "{mistake:?} does not violate: {property}");
    }
}
