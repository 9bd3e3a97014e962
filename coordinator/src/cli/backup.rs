//! Commands about stores that no coordinator serves: restore and check.

use std::{path::Path, process::ExitCode};

use ratified_coordinator::backup;

use super::{EXIT_START, EXIT_STORAGE, exit_with_error};

/// `check-store`: something is not as a coordinator leaves it.
const EXIT_FINDINGS: u8 = 1;
/// `check-store`: it cannot be read.
const EXIT_UNREADABLE: u8 = 3;

/// Makes a new store of a backup.
pub(super) fn restore(from: &Path, data_dir: &Path) -> ExitCode {
    let restored = match backup::restore(from, data_dir) {
        Ok(restored) => restored,
        Err(e) => return exit_with_error(if e.is_io_error() { EXIT_STORAGE } else { EXIT_START }, &e.to_string()),
    };
    println!("restored {} as a new store, {}, in {}", restored.from, restored.store, data_dir.display());
    match restored.clients {
        1 => println!("1 client is blocked until it is accepted"),
        clients => println!("{clients} clients are blocked until they are accepted"),
    }
    match restored.dropped {
        1 => println!("1 OPEN transaction was dropped"),
        dropped => println!("{dropped} OPEN transactions were dropped"),
    }
    println!(
        "next: start ratifyd and the jobs, compare the position each job reports with its sink, then run \
         `ratify accept CLIENT`"
    );
    ExitCode::SUCCESS
}

/// Tells what is wrong with a store.
pub(super) fn check(path: &Path) -> ExitCode {
    let checked = match backup::check(path) {
        Ok(checked) => checked,
        Err(e) => return exit_with_error(EXIT_UNREADABLE, &e.to_string()),
    };
    for finding in &checked.findings {
        println!("{}\n  {}", finding.problem, finding.remedy);
    }
    match &checked.store {
        Some(store) if checked.findings.is_empty() => {
            println!("{store}: {} records, no problems found", checked.records);
            ExitCode::SUCCESS
        }
        _ => ExitCode::from(EXIT_FINDINGS),
    }
}
