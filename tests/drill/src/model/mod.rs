//! The system under test: an example job, the servers that it uses (such as PostgreSQL), and the reader of its output.
//!
//! This file is the interface that each crash test implements. `job.rs` runs inside the job's process.

mod job;

use std::path::PathBuf;

pub use self::job::{CommonArgs, InstrumentedJob};
use crate::{CrashTestError, KillTargets, other_error};

/// The job's command-line options, each as a name without its dashes and a value.
pub type JobOptions = Vec<(&'static str, String)>;

/// An example job with its servers and the reader of its output. Any error ends the crash test.
pub trait CrashTest {
    /// Returns the processes to kill, and the points at which to kill them.
    fn kill_targets(&self) -> KillTargets;

    /// Creates the empty destination, such as a table, to which a pass writes.
    fn begin_pass(&mut self, _pass: &Pass) -> Result<(), CrashTestError> {
        Ok(())
    }

    /// Returns the options for the next start of the job, in addition to [`CommonArgs`](crate::CommonArgs).
    fn job_options(&mut self, pass: &Pass) -> Result<JobOptions, CrashTestError>;

    /// Kills one of [`KillTargets::servers`] with SIGKILL, and restarts it.
    fn crash_server(&mut self, server: usize) -> Result<(), CrashTestError> {
        Err(other_error(format!("the crash test has no server {server}")))
    }

    /// Reads and compares the output of a finished pass. A difference belongs in the report and is not an error.
    /// `summary` is the line that the job passed to [`InstrumentedJob::finish`](crate::InstrumentedJob::finish).
    fn check_pass(&mut self, pass: &Pass, summary: &str) -> Result<(), CrashTestError>;
}

/// One run of the job through its whole input, into a new output.
#[derive(Debug, Clone, Default)]
pub struct Pass {
    /// Counted from 1. Number 0 is the reference run, which has no kills.
    pub number: usize,
    /// The directory for its state, logs and local output.
    pub dir: PathBuf,
}

impl Pass {
    /// Returns a name for the pass's topic or key prefix.
    pub fn name(&self) -> String {
        format!("pass-{}", self.number)
    }

    /// Returns a name for the pass's SQL schema.
    pub fn schema(&self) -> String {
        format!("pass_{}", self.number)
    }

    /// Returns whether the coordinator runs inside the job. It does in even passes, and is a process in odd ones.
    pub(crate) fn has_embedded_coordinator(&self) -> bool {
        self.number.is_multiple_of(2)
    }
}
