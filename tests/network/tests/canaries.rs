//! Checks that the network simulation detects each planted defect (`SeededDefect`), a deliberate bug that a run can
//! switch on. Otherwise its passing runs would prove nothing.

use ratified_network::{defects::SeededDefect, run::run};

/// The number of random seeds to try. At least one of them must detect each defect.
const SEEDS: u64 = 60;

#[test]
fn every_seeded_defect_is_detected() {
    for defect in SeededDefect::ALL {
        // Find the first random seed whose run violates an invariant. `false` turns off the printing of the trace.
        let found = (0..SEEDS).find_map(|seed| Some((seed, run(seed, defect, false).violation?)));
        let (seed, violation) = found.unwrap_or_else(|| panic!("{defect:?} is not found by {SEEDS} seeds"));
        // The same seed must pass without the defect, which shows that the defect caused the violation.
        assert_eq!(run(seed, SeededDefect::None, false).violation, None, "seed {seed} also fails without the defect");
        println!("{defect:?}: seed {seed}: {violation}");
    }
}
