//! Checks that the simulation detects each deliberate bug. Otherwise its passing seeds would prove nothing.

use ratified_network::{defects::SeededDefect, run::run};

/// One of this many seeds must detect each bug.
const SEEDS: u64 = 60;

#[test]
fn every_seeded_defect_is_detected() {
    for defect in SeededDefect::ALL {
        let found = (0..SEEDS).find_map(|seed| Some((seed, run(seed, defect, false).violation?)));
        let (seed, violation) = found.unwrap_or_else(|| panic!("{defect:?} is not found by {SEEDS} seeds"));
        assert_eq!(run(seed, SeededDefect::None, false).violation, None, "seed {seed} also fails without the defect");
        println!("{defect:?}: seed {seed}: {violation}");
    }
}
