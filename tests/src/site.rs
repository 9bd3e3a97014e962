//! A coordinator, a stable address in front of it, and a directory for jobs.

use ratified_crash::{
    check::check_exactly_once,
    job::{Api, JobSpec},
};
use tempfile::TempDir;

use crate::{
    process::Ratifyd,
    proxy::{FaultProxy, pass},
};

/// Jobs that write files, and what they need.
pub struct Site {
    /// The coordinator.
    pub ratifyd: Ratifyd,
    /// Where jobs find it, over its restarts.
    pub proxy: FaultProxy,
    /// Where everything of the jobs lies.
    pub dir: TempDir,
    program: &'static str,
}

impl Site {
    /// A site of this coordinator, which runs, and of jobs that are this program.
    ///
    /// # Panics
    /// When it cannot be made.
    pub async fn new(ratifyd: Ratifyd, program: &'static str) -> Self {
        let proxy = FaultProxy::start(ratifyd.address(), pass());
        Self { ratifyd, proxy, dir: tempfile::tempdir().unwrap(), program }
    }

    /// A job of this name.
    pub fn job(&self, api: Api, name: &str) -> JobSpec {
        JobSpec::new(self.program, api, self.proxy.url(), self.dir.path(), name)
    }
}

/// Checks that every row is visible once, nothing is staged, and the coordinator has nothing unfinished.
///
/// # Panics
/// If the output is wrong, or a transaction is unfinished.
pub async fn check_job(job: &JobSpec, what: &str) {
    check_exactly_once(&job.out(), job.records).unwrap_or_else(|why| panic!("{what}: {why}"));
    assert_eq!(job.unfinished().await.unwrap(), 0, "{what}: unfinished transactions");
}

/// The number of entries in a job's output directory, as a measure of its progress.
pub fn visible_files(job: &JobSpec) -> usize {
    std::fs::read_dir(job.out()).map_or(0, Iterator::count)
}
