//! Crash tests of the example jobs. A job is killed many times, and its output must equal that of an uninterrupted run.
//!
//! A `drill-*` program is the test, and also the job and the coordinator that the test starts. It runs these steps:
//!
//! 1. Parse the options and empty the working directory (`cli.rs`).
//! 2. Derive a schedule of kills from the seed, and divide it into passes (`faults/mod.rs`). A pass is one run of
//!    the job through its whole input, into a new output.
//! 3. Start the example job in a child process, with kill points added (`model/job.rs`). A kill point is a named
//!    step of a commit, at which the job can be held for a kill.
//! 4. Kill the job, its coordinator or a server, at a kill point or at a random time. Restart it, and repeat.
//! 5. At the end of each pass, compare the output with the expected rows ([`CrashTest::check_pass`]).
//! 6. Print the result (`invariants.rs`). The exit code is 0 if the output is exact, 1 if it is not, and 3 if the
//!    test could not finish.
//!
//! This library and each folder in `bin/` have the same three modules:
//!
//! | Module | Contents |
//! |---|---|
//! | `model` | The system under test |
//! | `faults` | The processes that are killed and when, and any malformed input |
//! | `invariants` | The checks of the output, and their report |
//!
//! The kill schedule, the kill loop and the row comparison come from the crate `ratified-crash`.
//!
//! Two kinds of program differ from the steps above. `bin/cluster` has its own fault loop. The single files in `bin/`
//! only launch an existing test of `ratified-crash`: see [`matrix`].

pub mod cli;
mod faults;
mod invariants;
pub mod matrix;
mod model;

use std::{fs, path::Path};

pub use ratified_crash::{
    Control, CrashTestError, Difference, InstrumentedSink, KillPoint, RowCounts, Sabotage, SeededRng, other_error,
    plan::Fault,
};

pub use self::{
    faults::{KILLS_PER_PASS, KillStats, KillTargets, Plan},
    invariants::{Findings, Report},
    model::{CommonArgs, CrashTest, InstrumentedJob, JobOptions, Pass},
};

/// The message for [`require`] when PostgreSQL is not installed.
pub const NO_POSTGRES: &str = "the PostgreSQL server was not found: apt-get install postgresql, or set \
                               PGBIN to the directory that has initdb";
/// Marks a directory as created by a crash test, so that the next run may delete it.
const MARKER_FILE: &str = "of-a-drill";

/// Creates an empty working directory, and deletes the files of an earlier run in it.
///
/// # Errors
/// [`CrashTestError::ForeignDirectory`] if the directory has files that no crash test created, or an I/O error.
pub fn recreate_work_dir(dir: &Path) -> Result<(), CrashTestError> {
    let io_error = |source| CrashTestError::Io { path: dir.to_owned(), source };
    let marker = dir.join(MARKER_FILE);
    if dir.exists() {
        let is_empty = fs::read_dir(dir).map_err(io_error)?.next().is_none();
        if !is_empty && !marker.exists() {
            return Err(CrashTestError::ForeignDirectory { path: dir.to_owned() });
        }
        fs::remove_dir_all(dir).map_err(io_error)?;
    }
    fs::create_dir_all(dir).map_err(io_error)?;
    fs::write(marker, "").map_err(io_error)
}

/// Checks a prerequisite of a crash test, such as an installed server.
///
/// # Errors
/// The prerequisite is not met. The error's message is `advice`.
pub fn require(is_met: bool, advice: &'static str) -> Result<(), CrashTestError> {
    if is_met { Ok(()) } else { Err(other_error(advice)) }
}
