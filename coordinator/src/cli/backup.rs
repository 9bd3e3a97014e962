//! `ratifyd restore` and `ratifyd check-store`. Both work on files, without a running coordinator.
//!
//! A backup can be older than the output that jobs have already committed. After a restore, each *client* (the name
//! under which a job commits) is therefore blocked until an operator *accepts* it with `ratify accept`.

use std::{path::Path, process::ExitCode};

use ratified_coordinator::{backup, spi::check_store};

use super::{exit_code_for, exit_with_error};

/// The exit code of `check-store` if it finds damaged or inconsistent records.
const EXIT_FINDINGS: u8 = 1;
/// The exit code of `check-store` if it cannot read the store.
const EXIT_UNREADABLE: u8 = 3;

/// Creates a store from a backup, and prints a summary and the operator's next steps.
pub(super) fn restore(from: &Path, data_dir: &Path) -> ExitCode {
    let restored = match backup::restore(from, data_dir) {
        Ok(restored) => restored,
        Err(e) => return exit_with_error(exit_code_for(e.is_io_error()), &e.to_string()),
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

/// Checks a backup or a data directory, and prints each problem with its remedy.
pub(super) fn check(path: &Path) -> ExitCode {
    let report = match check_store(path) {
        Ok(report) => report,
        Err(e) => return exit_with_error(EXIT_UNREADABLE, &e.to_string()),
    };
    for finding in &report.findings {
        println!("{}\n  {}", finding.problem, finding.remedy);
    }
    match &report.store {
        Some(store) if report.findings.is_empty() => {
            println!("{store}: {} records, no problems found", report.records);
            ExitCode::SUCCESS
        }
        _ => ExitCode::from(EXIT_FINDINGS),
    }
}
