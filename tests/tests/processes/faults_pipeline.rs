//! Runs jobs under a random mix of faults: kills of the job and of the coordinator, and storage errors in either. The
//! output must equal that of a run without faults.
//!
//! `TEST_SEEDS` sets the number of runs for each job API, and `TEST_SEED` sets the first seed.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_crash::{
    Ended, SeededRng,
    job::{Api, JobSpec},
};
use ratified_tests::{
    config::Config,
    deployment::{Deployment, check_job, visible_files},
    fiu::{Errno, Fiu, Times},
    from_environment, poll,
    process::{Ratifyd, exit_message},
    session::incarnation,
    tally,
};
use serde_json::json;

/// The steps of a job's transaction at which its disk may start to fail.
const KILL_POINTS: [&str; 6] = ["begun", "out.Write", "out.SyncFile", "pre-committed", "decided", "out.Rename.1"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    KillJob,
    KillCoordinator,
    KillBoth,
    CoordinatorDiskError,
    JobDiskError,
}

const FAULTS: [Fault; 5] =
    [Fault::KillJob, Fault::KillCoordinator, Fault::KillBoth, Fault::CoordinatorDiskError, Fault::JobDiskError];

/// A coordinator and its jobs, with libfiu to make their disks fail.
struct Harness {
    deployment: Deployment,
    fiu: Fiu,
    /// Counts the requests that trigger a coordinator's disk error, so that each has a new incarnation and needs a
    /// write.
    opens: u64,
}

impl Harness {
    async fn new() -> Self {
        let mut ratifyd = Ratifyd::stopped(&Config::new());
        let fiu = Fiu::new(ratifyd.scratch_dir());
        ratifyd.run_inside(fiu.around());
        ratifyd.start_again().await;
        Self { deployment: Deployment::new(ratifyd, env!("CARGO_BIN_EXE_job")).await, fiu, opens: 0 }
    }

    /// Fails the coordinator's next sync, checks that it exits, and restarts it.
    async fn fail_coordinator_disk(&mut self, errno: Errno, times: Times) {
        self.opens += 1;
        let log_start = self.deployment.ratifyd.log().len();
        let fault_name = self.fiu.fail(self.deployment.ratifyd.pid(), "posix/io/sync/fdatasync", errno, times);
        // Force a durable write, because the job may already have finished.
        let body = json!({"incarnation": incarnation(self.opens), "create": true});
        let response = self.deployment.ratifyd.raw().try_call("POST", "/v1/clients/other/open", Some(&body)).await;
        assert!(!response.is_ok_and(|reply| reply.status == 200), "acknowledged after the fault");
        let status = self.deployment.ratifyd.wait_for_exit().await;
        let log = self.deployment.ratifyd.log()[log_start..].to_owned();
        assert_eq!(status.code(), Some(3), "{log}");
        assert!(exit_message(&log).starts_with("the store failed: "), "{log}");
        tally::fault(&fault_name);
        self.deployment.ratifyd.start_again().await;
    }

    /// Runs the job once with one fault. Returns `false` if the job finished before it could be killed.
    async fn run_with_fault(&mut self, job: &mut JobSpec, fault: Fault, draw: &mut SeededRng) -> bool {
        let errno = Errno::ALL[draw.index(2)];
        let is_job_disk_error = fault == Fault::JobDiskError;
        // Add input, so that the job reaches its kill point however far the earlier runs got.
        job.records += 60;
        let mut running = if is_job_disk_error {
            let point = (KILL_POINTS[draw.index(KILL_POINTS.len())], 1 + draw.below(5) as u32);
            self.fiu.fail_job(job, point, "posix/io/sync/fsync", errno, Times::Once)
        } else {
            let goal = visible_files(job) + draw.index(12);
            let mut running = job.start();
            poll::until_some("the job to publish more files", || {
                (visible_files(job) >= goal || running.is_over()).then_some(())
            })
            .await;
            running
        };
        let needs_kill = matches!(fault, Fault::KillJob | Fault::KillBoth);
        let is_killed = needs_kill && running.kill();
        match fault {
            Fault::KillCoordinator | Fault::KillBoth => self.deployment.ratifyd.crash().await,
            Fault::CoordinatorDiskError => {
                let times = Times::ALL[draw.index(2)];
                self.fail_coordinator_disk(errno, times).await;
            }
            Fault::KillJob | Fault::JobDiskError => {}
        }
        if !is_killed && running.wait() == Ended::Failed {
            assert!(is_job_disk_error && running.log().contains("os error"), "{fault:?}: {}", running.log());
            tally::fault(&format!("{} fsync in a job", errno.name()));
        }
        is_killed || !needs_kill
    }
}

async fn run_with_mixed_faults(api: Api, default_seed: u64) {
    let runs = from_environment("TEST_SEEDS", 5);
    let first = from_environment("TEST_SEED", default_seed);
    tally::seed(&format!("mixed faults under {api:?} pipelines, {runs} runs"), first);
    let mut harness = Harness::new().await;
    for seed in first..first + runs {
        let mut draw = SeededRng::new(seed);
        let mut job = harness.deployment.job(api, &format!("{api:?}-{seed}"));
        for fault in draw.shuffled(FAULTS.to_vec()) {
            let mut misses = 0;
            while !harness.run_with_fault(&mut job, fault, &mut draw).await {
                misses += 1;
                assert!(misses < 30, "{}: every run finished before {fault:?}", job.name);
            }
        }
        assert_eq!(job.run(), Ended::Finished, "{}", job.name);
        check_job(&job, &job.name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn self_checkpointing_job_writes_every_record_once_under_mixed_faults() {
    run_with_mixed_faults(Api::Named, 300).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn engine_job_writes_every_record_once_under_mixed_faults() {
    run_with_mixed_faults(Api::Engine, 400).await;
}
