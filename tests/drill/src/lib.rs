//! Crash tests of the example jobs: a job is killed again and again, and its output must be that of an uninterrupted run.
//!
//! The kill schedule, the kill loop and the row comparison are those of the kill matrix, in `ratified-crash`. Each program
//! implements [`Drill`] for its job, its servers and its reader, and [`Findings`] for its report. In the job's process,
//! [`DrilledJob`] adds the kill points to the unmodified example. The programs for connectors only name a scenario of
//! the kill matrix: see [`matrix`].

pub mod cli;
#[cfg(feature = "orders")]
pub mod composite;
mod drill;
mod job;
pub mod matrix;
mod passes;
mod progress;
mod report;
mod survived;

use std::{fs, path::Path};

pub use ratified_crash::{
    Control, Difference, Draw, DrillError, DrilledSink, KillPoint, RowCounts, Sabotage, of_subject, plan::Fault,
};

pub use self::{
    drill::{Drill, JobOptions, Pass, Targets},
    job::{CommonArgs, DrilledJob},
    passes::{KILLS_PER_PASS, Plan},
    report::{Findings, Report},
    survived::Survived,
};

/// Advice for [`need`].
pub const NO_POSTGRES: &str = "the PostgreSQL server was not found: apt-get install postgresql, or set \
                               PGBIN to the directory that has initdb";
/// Made first: a directory that has it is one of a drill.
const MARK: &str = "of-a-drill";

/// Empties the directory of an earlier drill, or makes one. One that has something else is left alone.
///
/// # Errors
/// [`DrillError::NotADrill`], or what the system says.
pub fn fresh_dir(dir: &Path) -> Result<(), DrillError> {
    let failed = |source| DrillError::Io { path: dir.to_owned(), source };
    let mark = dir.join(MARK);
    if dir.exists() {
        let is_empty = fs::read_dir(dir).map_err(failed)?.next().is_none();
        if !is_empty && !mark.exists() {
            return Err(DrillError::NotADrill { path: dir.to_owned() });
        }
        fs::remove_dir_all(dir).map_err(failed)?;
    }
    fs::create_dir_all(dir).map_err(failed)?;
    fs::write(mark, "").map_err(failed)
}

/// Fails with this advice unless what the drill needs is there.
///
/// # Errors
/// [`DrillError::Subject`] with the advice.
pub fn need(is_there: bool, advice: &'static str) -> Result<(), DrillError> {
    if is_there { Ok(()) } else { Err(of_subject(advice)) }
}
