//! Rule 1 for direct commits: three processes race to commit the same input. Nobody can list an open transaction, so its
//! `commit` record stands in for staged data. The sink checks no epoch. A process that stops stepping has crashed.

use stateright::{Checker, HasDiscoveries, Model, Property};

const PROCESSES: usize = 3;
const ONE_COMMIT: &str = "one commit";

/// Process 0 has a coordinator of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Setup {
    /// So do the others.
    Separate,
    /// The others are successive runs on a copy of its state directory, made while its transaction was open.
    Copied,
    /// That coordinator is lost. On a new one, process 1 is a command that repairs the job, and process 2 is the job.
    Repaired,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mistake {
    NotAnnounced,
    ClaimNotConfirmed,
    /// `open` and repairs leave announced transactions alone.
    NotSettled,
    /// A process ignores a late record even after it has lost its claim.
    LateRecordIgnored,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Step {
    #[default]
    Open,
    PutClaim,
    ListClaims,
    DeleteOthers,
    Look,
    Settle,
    Begin,
    CheckClaim,
    Announce,
    ConfirmClaim,
    /// The claim is missing, or there is an unknown record.
    Contend,
    Prepare,
    Decide,
    /// Rolls back, and removes the claim and the record of an aborted transaction.
    Quit,
    Ended,
}

use Step::*;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Process {
    step: Step,
    /// The step that follows taking the claim.
    resume: Step,
    listed: u8,
    /// The records of its coordinator's other transactions: those found by `open`, and those that appeared later.
    undecided: u8,
    late: u8,
    accepted: u8,
}

/// Each process has one transaction, so sets of both are bit masks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    claims: u8,
    records: u8,
    open: u8,
    committed: u8,
    /// What a finished repair has accepted.
    accepted: u8,
    /// The processes that have taken their claim back.
    retried: u8,
    processes: [Process; PROCESSES],
}

impl Process {
    fn unknown(&self, world: &World, number: usize) -> u8 {
        world.records & !(self.undecided | self.late | self.accepted | (1 << number))
    }
}

struct Announcements(Setup, Option<Mistake>);

impl Announcements {
    fn has(&self, mistake: Mistake) -> bool {
        self.1 == Some(mistake)
    }

    /// The transactions that this process's coordinator knows. A repair accounts for all.
    fn own_txns(&self, number: usize) -> u8 {
        match (self.0, number) {
            (Setup::Separate, _) | (_, 0) => 1 << number,
            (Setup::Repaired, 2) => 0b110,
            (Setup::Copied | Setup::Repaired, _) => 0b111,
        }
    }

    /// The claims of other stores, and those of the same store with a greater epoch.
    fn rivals(&self, number: usize) -> u8 {
        let later = 0b110 << number;
        match self.0 {
            Setup::Separate => !(1 << number),
            Setup::Copied => later,
            Setup::Repaired => later | u8::from(number > 0),
        }
    }

    fn is_fenced(&self, world: &World, number: usize) -> bool {
        self.0 != Setup::Separate && number == 1 && world.processes[2].step != Open
    }

    /// `Guard::look`. Returns whether there is a foreign record.
    fn look(&self, world: &World, number: usize, process: &mut Process) -> bool {
        let own = process.unknown(world, number) & self.own_txns(number);
        let has_kept_claim = process.step == Contend && world.claims & (1 << number) != 0;
        if process.resume == Settle {
            process.undecided |= own;
        } else if has_kept_claim || self.has(Mistake::LateRecordIgnored) {
            process.late |= own;
        }
        process.unknown(world, number) != 0
    }

    fn step(&self, world: &mut World, number: usize, process: &mut Process) -> Option<Step> {
        let (own, is_fenced) = (1 << number, self.is_fenced(world, number));
        let has_claim = world.claims & own != 0;
        match process.step {
            Open => (process.resume, process.accepted) = (Settle, world.accepted),
            PutClaim => (world.claims, process.late) = (world.claims | own, 0),
            ListClaims => process.listed = world.claims & !own,
            DeleteOthers => world.claims &= !std::mem::take(&mut process.listed),
            Begin => world.open |= own,
            Announce if !self.has(Mistake::NotAnnounced) => world.records |= own,
            Decide => world.committed |= world.open & own,
            CheckClaim => process.resume = Announce,
            ConfirmClaim => process.resume = Prepare,
            Quit => {
                (world.claims, world.open) = (world.claims & !own, world.open & !own);
                world.records &= !own | world.committed;
                *process = Process { step: Quit, ..Process::default() };
            }
            _ => {}
        }
        let has_foreign = matches!(process.step, Look | Contend) && self.look(world, number, process);
        let is_intact = has_claim && process.unknown(world, number) == 0;
        Some(match process.step {
            Begin | Contend | Prepare if is_fenced => Quit,
            Look | Contend if has_foreign => Quit,
            Open => PutClaim,
            PutClaim => ListClaims,
            ListClaims => DeleteOthers,
            DeleteOthers => Look,
            Look if !has_claim => PutClaim,
            Look => process.resume,
            Settle => self.settle(world, number, process),
            Begin => CheckClaim,
            Announce if self.has(Mistake::ClaimNotConfirmed) => Prepare,
            Announce => ConfirmClaim,
            CheckClaim | ConfirmClaim if is_intact => process.resume,
            CheckClaim | ConfirmClaim => Contend,
            Contend if has_claim => process.resume,
            Contend if world.claims & self.rivals(number) != 0 => Quit,
            Contend => {
                world.retried |= own;
                PutClaim
            }
            Prepare => Decide,
            Decide => Quit,
            Quit => Ended,
            Ended => return None,
        })
    }

    /// A process that finds a commit has nothing left to write, or stops.
    fn settle(&self, world: &mut World, number: usize, process: &Process) -> Step {
        if world.committed & process.undecided != 0 {
            return Quit;
        }
        if !self.has(Mistake::NotSettled) {
            world.open &= !process.undecided;
            world.records &= !process.undecided;
        }
        if (self.0, number) != (Setup::Repaired, 1) {
            return Begin;
        }
        world.accepted = process.undecided;
        Quit
    }
}

impl Model for Announcements {
    type State = World;
    /// A process, and whether it receives a stop request.
    type Action = (usize, bool);

    fn init_states(&self) -> Vec<World> {
        let mut world = World::default();
        if self.0 == Setup::Copied {
            (world.claims, world.open, world.processes[0].step) = (1, 1, CheckClaim);
        }
        vec![world]
    }

    fn actions(&self, world: &World, actions: &mut Vec<(usize, bool)>) {
        for (number, process) in world.processes.iter().enumerate() {
            let is_early = self.0 != Setup::Separate && number == 2 && world.processes[1].step == Open;
            actions.extend((!is_early).then_some((number, false)));
            actions.extend(matches!(process.step, Begin | ConfirmClaim).then_some((number, true)));
        }
    }

    fn next_state(&self, world: &World, (number, stops): (usize, bool)) -> Option<World> {
        let (mut world, mut process) = (world.clone(), world.processes[number]);
        process.step = if stops { Quit } else { self.step(&mut world, number, &mut process)? };
        world.processes[number] = process;
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_COMMIT, |_, world: &World| world.committed.count_ones() <= 1),
            Property::sometimes("an evicted writer wins", |_, world: &World| world.committed & world.retried != 0),
            Property::sometimes("the last process wins", |_, world: &World| world.committed == 0b100),
        ]
    }
}

#[test]
fn at_most_one_process_commits() {
    for setup in [Setup::Separate, Setup::Copied, Setup::Repaired] {
        let checked = Announcements(setup, None).checker().spawn_bfs().join();
        println!("{setup:?}: {} states", checked.unique_state_count());
        checked.assert_properties();
    }
}

#[test]
fn each_rule_of_an_announcement_is_needed() {
    for (setup, mistake) in [
        (Setup::Separate, Mistake::NotAnnounced),
        (Setup::Separate, Mistake::ClaimNotConfirmed),
        (Setup::Copied, Mistake::NotSettled),
        (Setup::Copied, Mistake::LateRecordIgnored),
        (Setup::Repaired, Mistake::NotSettled),
    ] {
        let checker = Announcements(setup, Some(mistake)).checker().finish_when(HasDiscoveries::AnyFailures);
        assert!(checker.spawn_bfs().join().discovery(ONE_COMMIT).is_some(), "{mistake:?} is harmless with {setup:?}");
    }
}
