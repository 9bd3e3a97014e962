//! Checks that the simulation and model checking find each defect that `defects.toml` plants in the coordinator's state
//! machine. These tests pass only in a copy of the workspace that contains those defects, which the program `seeded`
//! creates:
//!
//! ```sh
//! cargo run -p ratified-simulation -F programs --bin seeded -- test --test core_defects
//! ```
#![allow(clippy::unwrap_used, reason = "a test harness: a failure here is a failed test")]

use ratified_simulation::defects::{
    core_defect::CoreDefect,
    model_defect::SeededDefect,
    search::{find_by_model_checking, find_by_simulation, is_found_by_simulation},
    source_edits::{Defect, listed_defects},
};

fn threads() -> usize {
    std::thread::available_parallelism().map_or(2, std::num::NonZero::get)
}

/// Returns the names of the defects for which `is_found` returns false. It receives each defect in two forms: the entry
/// in `defects.toml`, and the value that activates it. "Seeded" in a name means planted.
fn missed_defects(is_found: impl Fn(&Defect, SeededDefect) -> bool) -> Vec<String> {
    // The simulation must find the entries that record a random seed. Outside the copy, `CoreDefect::all` is empty.
    let simulated: Vec<_> = listed_defects().into_iter().filter(|defect| defect.seed.is_some()).collect();
    assert_eq!(
        CoreDefect::all().count(),
        simulated.len(),
        "this workspace has no seeded defects; run the test through the `seeded` program"
    );
    // A defect may trip an assertion in the state machine. That counts as finding it, so do not print the panic.
    std::panic::set_hook(Box::new(|_| {}));
    let mut missed = Vec::new();
    for (listed, defect) in simulated.into_iter().zip(CoreDefect::all()) {
        if !is_found(&listed, SeededDefect::Core(defect)) {
            missed.push(listed.name);
        }
    }
    let _ = std::panic::take_hook();
    missed
}

#[test]
fn the_simulation_finds_every_defect() {
    let missed = missed_defects(|listed, defect| is_found_by_simulation(defect, listed.seed.unwrap(), threads()));
    assert_eq!(missed, Vec::<String>::new());
}

#[test]
fn model_checking_finds_every_defect_listed_for_it() {
    // A defect that is not marked `model_checking` counts as found.
    let missed = missed_defects(|listed, defect| !listed.model_checking || find_by_model_checking(defect).is_some());
    assert_eq!(missed, Vec::<String>::new());
}

#[test]
fn the_simulation_passes_while_no_defect_is_active() {
    // The copy must behave correctly with every switch off, or the failures above would prove nothing. This runs 20
    // random seeds.
    assert_eq!(find_by_simulation(SeededDefect::None, 20, threads()), None);
}
