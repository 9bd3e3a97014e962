//! The setup of tests that run jobs as child processes: a coordinator, a proxy and a directory.

use ratified_crash::{
    check::check_exactly_once,
    job::{Api, JobSpec},
};
use tempfile::TempDir;

use crate::{
    process::Ratifyd,
    proxy::{FaultProxy, pass},
};

/// A coordinator and a directory for jobs that write files.
pub struct Deployment {
    /// The coordinator.
    pub ratifyd: Ratifyd,
    /// Gives jobs a stable address, because the coordinator's port changes with each restart.
    pub proxy: FaultProxy,
    /// Holds the jobs' output, state and logs.
    pub dir: TempDir,
    program: &'static str,
}

impl Deployment {
    /// Starts a proxy in front of a running coordinator. `program` is the executable of the jobs.
    ///
    /// # Panics
    /// If the directory cannot be created.
    pub async fn new(ratifyd: Ratifyd, program: &'static str) -> Self {
        let proxy = FaultProxy::start(ratifyd.address(), pass());
        Self { ratifyd, proxy, dir: tempfile::tempdir().unwrap(), program }
    }

    /// Returns the specification of a job that connects through the proxy.
    pub fn job(&self, api: Api, name: &str) -> JobSpec {
        JobSpec::new(self.program, api, self.proxy.url(), self.dir.path(), name)
    }
}

/// Checks that every row is visible exactly once, and that no staged file or unfinished transaction remains.
///
/// # Panics
/// If the check fails, with `context` in the message.
pub async fn check_job(job: &JobSpec, context: &str) {
    check_exactly_once(&job.out(), job.records).unwrap_or_else(|error| panic!("{context}: {error}"));
    assert_eq!(job.unfinished().await.unwrap(), 0, "{context}: unfinished transactions");
}

/// Returns the number of entries in a job's output directory, as a measure of its progress.
pub fn visible_files(job: &JobSpec) -> usize {
    std::fs::read_dir(job.out()).map_or(0, Iterator::count)
}
