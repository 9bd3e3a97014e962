//! The proof that the tests are not blind: each seeded defect has to be found.

use std::collections::{HashSet, VecDeque};

use stateright::{Expectation, Model};

use super::{model_defect::SeededDefect, source_edits::listed_defects};
use crate::{
    model_checking::{StateSpace, properties},
    run::{run, run_campaign},
};

/// The rarest defect shows in about one of 1,000 seeds.
const MAX_SEEDS: u64 = 10_000;

/// What found a defect.
#[derive(Debug, Default)]
pub struct Detection {
    /// The first seed with which the seeded simulation found it, and what it saw.
    pub simulation: Option<(u64, String)>,
    /// Which property model checking saw broken, and after how many steps.
    pub model_checking: Option<(usize, String)>,
}

impl Detection {
    /// Which tests found it.
    pub const fn found_by(&self) -> &'static str {
        match (&self.simulation, &self.model_checking) {
            (Some(_), Some(_)) => "simulation, model checking",
            (Some(_), None) => "simulation",
            (None, Some(_)) => "model checking",
            (None, None) => "none",
        }
    }
}

/// Looks for a defect with at most so many seeds, and by model checking if that is on record as finding it: where it finds
/// nothing, it has to go through everything.
pub fn find_defect(fault: SeededDefect, seeds: u64, threads: usize) -> Detection {
    let is_seen = listed_defects().iter().any(|defect| defect.name == fault.name() && defect.model_checking);
    Detection {
        simulation: find_by_simulation(fault, seeds, threads),
        model_checking: is_seen.then(|| find_by_model_checking(fault)).flatten(),
    }
}

/// Looks for a defect with at most so many seeds.
pub fn find_by_simulation(fault: SeededDefect, seeds: u64, threads: usize) -> Option<(u64, String)> {
    run_campaign(0..seeds, fault, threads).failure
}

/// Whether the simulation finds a defect. The recorded seed saves the search, until a change alters that seed's run.
pub fn is_found_by_simulation(fault: SeededDefect, recorded: u64, threads: usize) -> bool {
    run(recorded, fault, false).violation.is_some()
        || find_by_simulation(fault, MAX_SEEDS, threads)
            .inspect(|(seed, what)| println!("{}: record seed {seed} in place of {recorded} ({what})", fault.name()))
            .is_some()
}

/// Looks for a defect of the state machine in every order of everything, within small bounds.
/// Both spaces share one breadth-first search, which ends at the first violation. Stateright would finish its block of states.
pub fn find_by_model_checking(fault: SeededDefect) -> Option<(usize, String)> {
    if !matches!(fault, SeededDefect::Core(_)) {
        return None;
    }
    let spaces = [StateSpace::one_prepared_txn().with_defect(fault), StateSpace::two_txns().with_defect(fault)];
    let mut invariants = properties::all();
    invariants.retain(|property| property.expectation == Expectation::Always);
    let starts = spaces.iter().enumerate().map(|(index, space)| (index, space.init_states().remove(0), 0));
    let (mut queue, mut seen) = (starts.collect::<VecDeque<_>>(), HashSet::new());
    while let Some((index, state, steps)) = queue.pop_front() {
        let space = &spaces[index];
        for next in space.next_states(&state).into_iter().filter(|next| seen.insert((index, next.fingerprint()))) {
            if let Some(broken) = invariants.iter().find(|invariant| !(invariant.condition)(space, &next)) {
                return Some((steps + 1, broken.name.to_owned()));
            }
            queue.push_back((index, next, steps + 1));
        }
    }
    None
}

/// A seed with which the seeded simulation finds each defect of the store double and of the client model, by name.
///
/// # Panics
/// A line of the record is not of the form `name seed`.
pub fn recorded_seeds() -> Vec<(String, u64)> {
    let lines = include_str!("../../faults.txt").lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| {
            let (name, seed) = line.split_once(' ').unwrap_or_else(|| panic!("{line}"));
            (name.to_owned(), seed.parse().unwrap())
        })
        .collect()
}
