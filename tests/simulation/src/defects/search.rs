//! Searches for a planted defect (a deliberate bug, `SeededDefect`) with the simulation and with model checking.
//!
//! A defect is found when it violates an invariant. A defect that is not found shows a gap in the tests.

use std::collections::{HashSet, VecDeque};

use stateright::{Expectation, Model};

use super::{model_defect::SeededDefect, source_edits::listed_defects};
use crate::{
    model_checking::{StateSpace, properties},
    run::{run, run_campaign},
};

/// Each defect has a recorded random seed with which the simulation finds it. This is how many other seeds to try if
/// that one misses. The rarest defect shows in about one of 1,000 seeds.
const MAX_SEEDS: u64 = 10_000;

/// How a defect was found. A field is `None` if that method did not find it.
#[derive(Debug, Default)]
pub struct Detection {
    /// The first failing seed of the simulation, and its violation.
    pub simulation: Option<(u64, String)>,
    /// The number of steps to the first violation in model checking, and the violated property.
    pub model_checking: Option<(usize, String)>,
}

impl Detection {
    /// Names the methods that found the defect.
    pub const fn found_by(&self) -> &'static str {
        match (&self.simulation, &self.model_checking) {
            (Some(_), Some(_)) => "simulation, model checking",
            (Some(_), None) => "simulation",
            (None, Some(_)) => "model checking",
            (None, None) => "none",
        }
    }
}

/// Simulates up to `max_seeds` seeds. Also runs model checking, but only if `defects.toml` expects it to find the
/// defect, because an unsuccessful search has to visit every state.
pub fn find_defect(defect: SeededDefect, max_seeds: u64, threads: usize) -> Detection {
    let needs_model_checking =
        listed_defects().iter().any(|listed| listed.name == defect.name() && listed.model_checking);
    Detection {
        simulation: find_by_simulation(defect, max_seeds, threads),
        model_checking: if needs_model_checking { find_by_model_checking(defect) } else { None },
    }
}

/// Returns the first seed below `max_seeds` that fails with this defect, and its violation.
pub fn find_by_simulation(defect: SeededDefect, max_seeds: u64, threads: usize) -> Option<(u64, String)> {
    run_campaign(0..max_seeds, defect, threads).failure
}

/// Returns whether the simulation finds a defect. The recorded seed usually does. If a code change has altered that
/// seed's run, this searches for another seed and prints it.
pub fn is_found_by_simulation(defect: SeededDefect, recorded_seed: u64, threads: usize) -> bool {
    if run(recorded_seed, defect, false).violation.is_some() {
        return true;
    }
    let Some((seed, violation)) = find_by_simulation(defect, MAX_SEEDS, threads) else { return false };
    println!("{}: record seed {seed} in place of {recorded_seed} ({violation})", defect.name());
    true
}

/// Searches all interleavings, within small bounds, for a defect of the state machine. Returns the number of steps to
/// the first violation, and the violated property.
///
/// There are two state spaces: one prepared transaction, and two unprepared ones. They share one breadth-first search,
/// which stops at the first violation. The search is written here because the Stateright crate's own checker would stop
/// later, after its current block of states.
pub fn find_by_model_checking(defect: SeededDefect) -> Option<(usize, String)> {
    // Model checking runs only the state machine, so it cannot find a defect of the simulated disk or jobs.
    if !matches!(defect, SeededDefect::Core(_)) {
        return None;
    }
    let spaces = [StateSpace::one_prepared_txn().with_defect(defect), StateSpace::two_txns().with_defect(defect)];
    // Keep the properties that must hold in every state. The others only prove that some state is reached.
    let mut invariants = properties::all();
    invariants.retain(|property| property.expectation == Expectation::Always);
    // Each entry is the index of a state space, a state, and the number of steps that led to that state.
    let mut queue = VecDeque::new();
    for (space_index, space) in spaces.iter().enumerate() {
        queue.push_back((space_index, space.init_states().remove(0), 0));
    }
    let mut visited = HashSet::new();
    while let Some((space_index, state, steps)) = queue.pop_front() {
        let space = &spaces[space_index];
        for next in space.next_states(&state) {
            if !visited.insert((space_index, next.fingerprint())) {
                continue;
            }
            if let Some(violated) = invariants.iter().find(|invariant| !(invariant.condition)(space, &next)) {
                return Some((steps + 1, violated.name.to_owned()));
            }
            queue.push_back((space_index, next, steps + 1));
        }
    }
    None
}

/// Reads `faults.txt`: the name of each [`ModelDefect`](super::model_defect::ModelDefect), and a seed that finds it.
///
/// # Panics
/// A line is not of the form `name seed`.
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
