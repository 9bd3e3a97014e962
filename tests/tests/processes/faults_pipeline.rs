//! A whole pipeline under everything at once: kills of the job and of the coordinator, and storage errors under either, at
//! random; the output is that of a run that nothing disturbed.
//!
//! `TEST_SEEDS` sets how many random runs are made for each kind of job, `TEST_SEED` the first seed.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_crash::{
    Draw, Ended,
    job::{Api, JobSpec},
};
use ratified_tests::{
    config::Config,
    fiu::{Errno, Fiu, Times},
    from_environment, poll,
    process::{Ratifyd, one_line_of},
    session::incarnation,
    site::{Site, check_job, visible_files},
    tally,
};
use serde_json::json;

const PLACES: [&str; 6] = ["begun", "out.Write", "out.SyncFile", "pre-committed", "decided", "out.Rename.1"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mishap {
    KillJob,
    KillCoordinator,
    KillBoth,
    CoordinatorsDisk,
    JobsDisk,
}

const MISHAPS: [Mishap; 5] =
    [Mishap::KillJob, Mishap::KillCoordinator, Mishap::KillBoth, Mishap::CoordinatorsDisk, Mishap::JobsDisk];

/// A site whose disks can be made to fail.
struct Drill {
    site: Site,
    fiu: Fiu,
    opens: u64,
}

impl Drill {
    async fn new() -> Self {
        let mut ratifyd = Ratifyd::stopped(&Config::new());
        let fiu = Fiu::new(ratifyd.side_dir());
        ratifyd.run_inside(fiu.around());
        ratifyd.start_again().await;
        Self { site: Site::new(ratifyd, env!("CARGO_BIN_EXE_job")).await, fiu, opens: 0 }
    }

    /// Lets the next sync of the coordinator fail, and starts it again on what is on disk.
    async fn fail_disk(&mut self, errno: Errno, times: Times) {
        self.opens += 1;
        let logged = self.site.ratifyd.log().len();
        let kind = self.fiu.fail(self.site.ratifyd.pid(), "posix/io/sync/fdatasync", errno, times);
        // Somebody must want something durable; the job may just have ended.
        let body = json!({"incarnation": incarnation(self.opens), "create": true});
        let answer = self.site.ratifyd.raw().try_call("POST", "/v1/clients/other/open", Some(&body)).await;
        assert!(!answer.is_ok_and(|reply| reply.status == 200), "acknowledged after the fault");
        let status = self.site.ratifyd.wait_for_exit().await;
        let log = self.site.ratifyd.log()[logged..].to_owned();
        assert_eq!(status.code(), Some(3), "{log}");
        assert!(one_line_of(&log).starts_with("the store failed: "), "{log}");
        tally::fault(&kind);
        self.site.ratifyd.start_again().await;
    }

    /// One run of the job, with one mishap. Returns `false` if the job finished before it could be killed.
    async fn meet(&mut self, job: &mut JobSpec, mishap: Mishap, draw: &mut Draw) -> bool {
        let errno = Errno::ALL[draw.index(2)];
        let fails_itself = mishap == Mishap::JobsDisk;
        // More input, so that the job reaches its point whatever its predecessors have done.
        job.records += 60;
        let mut running = if fails_itself {
            let point = (PLACES[draw.index(PLACES.len())], 1 + draw.below(5) as u32);
            self.fiu.fail_job(job, point, "posix/io/sync/fsync", errno, Times::Once)
        } else {
            let (goal, mut running) = (visible_files(job) + draw.index(12), job.start());
            poll::until_some("the job to come so far", || {
                (visible_files(job) >= goal || running.is_over()).then_some(())
            })
            .await;
            running
        };
        let needs_kill = matches!(mishap, Mishap::KillJob | Mishap::KillBoth);
        let is_killed = needs_kill && running.kill();
        match mishap {
            Mishap::KillCoordinator | Mishap::KillBoth => self.site.ratifyd.crash().await,
            Mishap::CoordinatorsDisk => {
                let times = Times::ALL[draw.index(2)];
                self.fail_disk(errno, times).await;
            }
            Mishap::KillJob | Mishap::JobsDisk => {}
        }
        if !is_killed && running.wait() == Ended::Failed {
            assert!(fails_itself && running.log().contains("os error"), "{mishap:?}: {}", running.log());
            tally::fault(&format!("{} fsync in a job", errno.name()));
        }
        is_killed || !needs_kill
    }
}

async fn disturb(api: Api, default_seed: u64) {
    let (runs, first) = (from_environment("TEST_SEEDS", 5), from_environment("TEST_SEED", default_seed));
    tally::seed(&format!("mixed faults under {api:?} pipelines, {runs} runs"), first);
    let mut drill = Drill::new().await;
    for seed in first..first + runs {
        let mut draw = Draw::new(seed);
        let mut job = drill.site.job(api, &format!("{api:?}-{seed}"));
        for mishap in draw.shuffled(MISHAPS.to_vec()) {
            let mut misses = 0;
            while !drill.meet(&mut job, mishap, &mut draw).await {
                misses += 1;
                assert!(misses < 30, "{}: every run finished before {mishap:?}", job.name);
            }
        }
        assert_eq!(job.run(), Ended::Finished, "{}", job.name);
        check_job(&job, &job.name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_self_checkpointing_pipeline_under_mixed_faults_writes_what_an_undisturbed_one_writes() {
    disturb(Api::Named, 300).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pipeline_under_an_engine_and_mixed_faults_writes_what_an_undisturbed_one_writes() {
    disturb(Api::Engine, 400).await;
}
