//! Checks the planted defects: deliberate bugs that prove that the simulation can fail. There are two kinds.
//!
//! A `ModelDefect` is a branch in the simulated disk, group commit loop or jobs. The simulation must find each one, and
//! `faults.txt` records a random seed that does. In the name `SeededDefect`, "seeded" means planted.
//!
//! The second kind is a bug in the real coordinator or SDK. It is a text edit in `defects.toml`, which is applied only
//! to a copy of the workspace. This file checks only that those edits still match the sources. `core_defects.rs` runs
//! in the copy, and checks that the simulation finds the edits to the coordinator's state machine.
#![allow(clippy::unwrap_used, clippy::panic, reason = "a test harness: a failure here is a failed test")]

use std::{collections::BTreeMap, fs, path::Path};

use ratified_simulation::defects::{
    model_defect::{ModelDefect, SeededDefect},
    search::{is_found_by_simulation, recorded_seeds},
    source_edits::{apply_defects, listed_defects},
};

fn threads() -> usize {
    std::thread::available_parallelism().map_or(2, std::num::NonZero::get)
}

#[test]
fn every_model_defect_has_a_recorded_seed() {
    let known: Vec<_> = ModelDefect::ALL.iter().map(|defect| SeededDefect::Model(*defect).name()).collect();
    let recorded: Vec<_> = recorded_seeds().into_iter().map(|(name, _)| name).collect();
    // The order must match too, because the last test pairs the defects and the seeds by position.
    assert_eq!(known, recorded);
}

#[test]
fn the_texts_of_all_listed_edits_match_the_sources() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let defects = listed_defects();
    let files = defects.iter().flat_map(|defect| &defect.changes).map(|change| change.file.clone());
    let mut sources: BTreeMap<_, _> =
        files.filter_map(|file| Some((file.clone(), fs::read_to_string(root.join(&file)).ok()?))).collect();
    // The edits are applied only in memory. Each must match exactly one place in its file.
    if let Err(errors) = apply_defects(&defects, &mut sources) {
        let lines: Vec<_> = errors.iter().map(ToString::to_string).collect();
        panic!("{}", lines.join("\n"));
    }
}

#[test]
fn the_simulation_finds_every_defect() {
    // A defect may trip an assertion in the state machine. That counts as finding it, so do not print the panic.
    std::panic::set_hook(Box::new(|_| {}));
    // Run each defect with its recorded random seed. If that run passes, `is_found_by_simulation` tries other seeds. A
    // defect is missed if none of these runs fails.
    let missed: Vec<_> = ModelDefect::ALL
        .iter()
        .zip(recorded_seeds())
        .filter(|(defect, (_, seed))| !is_found_by_simulation(SeededDefect::Model(**defect), *seed, threads()))
        .map(|(defect, _)| defect)
        .collect();
    let _ = std::panic::take_hook();
    assert_eq!(missed, Vec::<&ModelDefect>::new());
}
