//! Every defect that is seeded in the state machine is found where it is seeded:
//! in a copy of the workspace. `cargo run -p ratified-simulation -F programs --bin seeded` makes it.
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

/// The names of those of the defects that the search does not find.
fn missed(search: impl Fn(&Defect, SeededDefect) -> bool) -> Vec<String> {
    let simulated: Vec<_> = listed_defects().into_iter().filter(|defect| defect.seed.is_some()).collect();
    assert_eq!(CoreDefect::all().count(), simulated.len(), "nothing is seeded here: run this in the copy");
    // A defect may well run into an assertion of the state machine; that is a finding, not news.
    std::panic::set_hook(Box::new(|_| {}));
    let seeded = simulated.into_iter().zip(CoreDefect::all());
    let missed = seeded.filter(|(defect, seeded)| !search(defect, SeededDefect::Core(*seeded)));
    let missed = missed.map(|(defect, _)| defect.name).collect();
    let _ = std::panic::take_hook();
    missed
}

#[test]
fn the_simulation_finds_every_defect() {
    let missed = missed(|defect, fault| is_found_by_simulation(fault, defect.seed.unwrap(), threads()));
    assert_eq!(missed, Vec::<String>::new());
}

#[test]
fn model_checking_finds_the_defects_that_it_can_see() {
    let missed = missed(|defect, fault| !defect.model_checking || find_by_model_checking(fault).is_some());
    assert_eq!(missed, Vec::<String>::new());
}

#[test]
fn while_no_defect_is_on_nothing_is_found() {
    assert_eq!(find_by_simulation(SeededDefect::None, 20, threads()), None);
}
