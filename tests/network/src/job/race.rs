//! Interleaves processes at their writes. Random delays almost never hold one process while another does a whole
//! takeover.
//!
//! 1. A copy is frozen just before a random write. It is the owner, or a copy that is taking the job over.
//! 2. A rival starts: a successor, or any of the seed's commands.
//! 3. Up to three times, the process that is running is frozen before a random write, and the other one wakes.
//! 4. The copy wakes at the latest when its successor has committed, or the command has returned.

use ratified_runtime::job::JobState;

use super::{
    choices::Choice,
    fleet::{Fleet, POLL_MS, Process},
    input::TRANSACTION_INPUTS,
    link::{Link, is_about_copies},
    operator, pauses,
    simulation::{Checked, Sim, sleep_ms},
    unpaused,
};

/// Longer than any race.
const HOLD_MS: u64 = 3_600_000;
const MAX_RACES: u64 = 8;
const FIRST_FREEZE_LIMIT_MS: u64 = 3000;

/// Chooses the write before which the next process is frozen.
struct Switch {
    /// The writes that pass before it.
    writes: u64,
    counted: Counted,
}

#[derive(Clone, Copy)]
enum Counted {
    All,
    /// Half of a commit's writes only remove old records.
    ExceptDeletes,
    /// The writes to the kind of record that the frozen process is about to write. Their order matters most.
    Conflicting,
    /// The writes that change the job. A command first announces itself, and its first such write opens the job.
    ExceptHeartbeats,
}

#[derive(Default)]
pub(super) struct Race {
    /// The next one is last.
    switches: Vec<Switch>,
    /// The copies whose writes do not count before the first switch.
    spared: Vec<String>,
    /// The copy that was frozen first.
    subject: Option<Link>,
    /// The process that was frozen last.
    frozen: Option<Link>,
    /// The kind of record that it is about to write.
    record: String,
}

/// The name of a write's object up to its first id. All requests to the coordinator are of one kind.
fn record_kind(label: &str) -> &str {
    let name = label.rsplit(' ').next().unwrap_or_default();
    name.split(|c: char| c == '_' || c.is_ascii_digit()).next().unwrap_or_default()
}

impl Race {
    /// Counts a write, and returns whether its process must wait.
    fn switches_at(&mut self, link: &Link, label: &str) -> bool {
        let is_spared = self.subject.is_none() && (!link.is_copy() || self.spared.contains(&link.name));
        let Some(switch) = self.switches.last_mut().filter(|_| !is_spared) else { return false };
        let is_counted = match switch.counted {
            Counted::All => true,
            Counted::ExceptDeletes => !label.starts_with("delete"),
            Counted::ExceptHeartbeats => !is_about_copies(label),
            Counted::Conflicting => record_kind(label) == self.record,
        };
        if !is_counted {
            return false;
        }
        if switch.writes > 0 {
            switch.writes -= 1;
            return false;
        }
        self.switches.pop();
        self.record = record_kind(label).to_owned();
        true
    }
}

pub(super) fn before_write(link: &Link, label: &str) {
    let sim = &link.sim;
    let mut state = sim.state();
    let Some(race) = &mut state.race else { return };
    if !race.switches_at(link, label) {
        return;
    }
    let is_subject = race.subject.get_or_insert_with(|| link.clone()).name == link.name;
    let other = race.frozen.replace(link.clone());
    drop(state);
    sim.log(format!("{} is frozen before: {label}", link.name));
    if let Some(other) = other {
        other.wake();
    }
    // A rival waits for about one commit of the subject, or for a whole `open`.
    let wait_ms = sim.max_commit_delay_ms() * sim.pick(&[1, 4]);
    sim.disturb(wait_ms);
    link.freeze(if is_subject { HOLD_MS } else { wait_ms });
}

pub(super) fn is_running(sim: &Sim) -> bool {
    sim.state().race.as_ref().is_some_and(|race| race.subject.is_some())
}

/// Wakes the copy that was frozen first. Returns whether there was one.
pub(super) fn end(sim: &Sim) -> bool {
    let Some(subject) = sim.state().race.take().and_then(|race| race.subject) else { return false };
    subject.wake();
    true
}

/// Few interleavings show a given fault, so an event has several races.
pub(super) async fn run(fleet: &mut Fleet) -> Checked {
    for _ in 0..=fleet.sim.world.random_below(MAX_RACES) {
        if !run_one(fleet).await? {
            break;
        }
    }
    Ok(())
}

fn later_switch(sim: &Sim) -> Switch {
    if sim.one_in(3) {
        Switch { writes: sim.world.random_below(12), counted: Counted::All }
    } else {
        Switch { writes: sim.world.random_below(4), counted: Counted::Conflicting }
    }
}

/// Returns `false` if the job writes too little.
async fn run_one(fleet: &mut Fleet) -> Checked<bool> {
    let sim = &fleet.sim.clone();
    let faces_command = sim.yields_to_commands() && sim.one_in(2);
    if faces_command && operator::runs_beside_copies(sim) {
        return face_unpaused_command(fleet).await;
    }
    // A command meets a takeover more rarely than a successor does, so it needs more of them.
    let is_takeover = sim.one_in(if faces_command { 2 } else { 5 });
    if !freeze_subject(fleet, is_takeover).await? {
        end(sim);
        return Ok(false);
    }
    sim.state().covered.insert(Choice::Race);
    let count = sim.pick(if faces_command { &[0, 0, 0, 1, 2, 3] } else { &[0, 1, 1, 1, 1, 2, 3] });
    let switches = (0..count).map(|_| later_switch(sim)).collect();
    sim.state().race.as_mut().expect("a race").switches = switches;
    if faces_command {
        let others = [Choice::Seek, Choice::Skip, Choice::Redrive, Choice::Reset];
        let mut commands: Vec<_> = others.into_iter().filter(|command| sim.has(*command)).collect();
        commands.extend(vec![Choice::Pause; commands.len() + 1]);
        operator::perform(fleet, sim.pick(&commands)).await?;
    } else {
        if !sim.has(Choice::Standbys) {
            fleet.start_copy();
        }
        operator::run_until_output(fleet).await?;
    }
    end(sim);
    // The next race would otherwise catch the same copy.
    sleep_ms(sim.max_commit_delay_ms()).await;
    operator::supervise(fleet).await?;
    Ok(true)
}

/// A pause would fence the frozen owner. Without one, the owner can still commit after a command has inspected the job.
async fn face_unpaused_command(fleet: &mut Fleet) -> Checked<bool> {
    let sim = &fleet.sim.clone();
    let was_calm = unpaused::calm_down(sim).await;
    let has_output = operator::run_until_output(fleet).await?;
    let processes = sim.state().processes;
    let has_subject = has_output && freeze_subject(fleet, false).await?;
    // A copy that is still taking the job over would fence the command, perhaps after its commit.
    let is_writer = |copy: &Process| copy.link.frozen_for_ms() > 0 && copy.link.name == sim.state().writer;
    if has_subject && fleet.copies.iter().any(is_writer) && sim.state().processes == processes {
        sim.state().covered.insert(Choice::Race);
        let switch = Switch { writes: sim.pick(&[0, 0, 0, 1, 2, 4]), counted: Counted::ExceptHeartbeats };
        sim.state().race.as_mut().expect("a race").switches = vec![switch];
        match sim.world.random_below(4) {
            0 if sim.has(Choice::Reset) => unpaused::reset(fleet).await?,
            1 => unpaused::accept(sim).await?,
            _ => unpaused::seek(sim).await?,
        }
    }
    end(sim);
    sleep_ms(sim.max_commit_delay_ms()).await;
    pauses::end(fleet).await?;
    sim.state().is_calm = was_calm;
    Ok(has_subject)
}

async fn freeze_subject(fleet: &mut Fleet, is_takeover: bool) -> Checked<bool> {
    let sim = &fleet.sim.clone();
    let mut race = Race::default();
    if is_takeover {
        // The first writes decide who has the job.
        race.switches.push(Switch { writes: sim.world.random_below(sim.pick(&[1, 4, 16])), counted: Counted::All });
        for owner in fleet.copies.iter().filter(|copy| copy.state() == JobState::Active) {
            race.spared.push(owner.link.name.clone());
            if sim.has(Choice::Standbys) {
                sim.log(format!("{} is asked to stop", owner.link.name));
                owner.stop().stop();
            }
        }
        if !sim.has(Choice::Standbys) {
            fleet.start_copy();
        }
    } else {
        let counted = if sim.one_in(4) { Counted::All } else { Counted::ExceptDeletes };
        race.switches.push(Switch { writes: sim.world.random_below(6), counted });
    }
    sim.state().race = Some(race);
    for poll in 0..FIRST_FREEZE_LIMIT_MS / POLL_MS {
        if poll % 8 == 0 {
            // A `seek` can end between two transactions of the source, and so inside such a commit.
            sim.produce(2 * TRANSACTION_INPUTS);
        }
        sleep_ms(POLL_MS).await;
        if is_running(sim) {
            return Ok(true);
        }
        operator::supervise(fleet).await?;
    }
    Ok(false)
}
