//! The interface between the shared kill loop and each crash test.
//!
//! A crash test runs an example job through its whole input several times, and each such run is a *pass*. During a
//! pass, the loop repeatedly kills and restarts the job, its coordinator, or an external *server* that the job uses,
//! such as PostgreSQL. The test implements `CrashTest` to set up each pass and to check its output.
//!
//! This file runs in the test's process. `job.rs` runs in the job's, which is a child process.

mod job;

use std::path::PathBuf;

pub use self::job::{CommonArgs, InstrumentedJob};
use crate::{CrashTestError, KillTargets, other_error};

/// The job's command-line options, each as a name without its dashes and a value.
pub type JobOptions = Vec<(&'static str, String)>;

/// The parts of a crash test that depend on its job. An error from any method ends the test.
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

    /// Compares the output of a finished pass with the expected output. It must record a difference for the test's
    /// report, and return an error only if it cannot make the comparison.
    ///
    /// `summary` is the job's last message to the test: the line that it passed to
    /// [`InstrumentedJob::finish`](crate::InstrumentedJob::finish).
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

    /// Returns whether the coordinator runs inside the job's process, as it does in even passes. In odd passes it is a
    /// separate process, so that the test covers both deployments.
    pub(crate) fn has_embedded_coordinator(&self) -> bool {
        self.number.is_multiple_of(2)
    }
}
