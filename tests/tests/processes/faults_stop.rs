//! Suspends the coordinator, a job or both with SIGSTOP for longer than every timeout, like a long GC pause.
//!
//! Every record must be written once. A job that resumes after a successor took over, a zombie, must be fenced.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use ratified_crash::{
    Ended, JobProcess,
    job::{Api, JobSpec},
};
use ratified_tests::{
    config::Config,
    deployment::{Deployment, check_job},
    poll,
    process::Ratifyd,
};
use rustix::process::Signal;
use serde_json::Value;

/// The transaction timeout of these jobs. Each of their requests times out after 200 ms.
const TIMEOUT_MS: u64 = 1000;

async fn deploy() -> Deployment {
    let ratifyd = Ratifyd::start(Config::new().with("timeout_sweep_interval_seconds", 1)).await;
    Deployment::new(ratifyd, env!("CARGO_BIN_EXE_job")).await
}

/// Waits until the jobs have retried several times, so that all earlier requests have timed out.
async fn until_retried(deployment: &Deployment) {
    let before = deployment.proxy.calls();
    poll::until_some("requests to be retried", || (deployment.proxy.calls() >= before + 8).then_some(())).await;
}

/// Lists a job's transactions in this state.
async fn txns(deployment: &Deployment, job: &JobSpec, state: &str) -> Vec<Value> {
    let path = format!("/v1/txns?clientPrefix={}&state={state}", job.name);
    deployment.ratifyd.raw().get(&path).await.ok(200)["items"].as_array().unwrap().clone()
}

/// Waits until the open transaction of a suspended job has timed out. It stays `ABORTING` until the job removes its
/// staged data.
async fn until_timed_out(deployment: &Deployment, job: &JobSpec) {
    poll::until("the transaction of the suspended job to time out", || async {
        let aborting = txns(deployment, job, "ABORTING").await;
        aborting.iter().any(|txn| txn["endReason"] == "TIMEOUT").then_some(())
    })
    .await;
}

fn with_short_timeout(job: &JobSpec) -> JobSpec {
    JobSpec { timeout_ms: Some(TIMEOUT_MS), ..job.clone() }
}

/// Runs the job again, and asserts that it finishes.
fn finish(job: &JobSpec) {
    assert_eq!(with_short_timeout(job).run(), Ended::Finished, "{}", job.name);
}

/// Starts the job, and suspends it when it passes a kill point for the `nth` time.
fn suspended_at(job: &JobSpec, (point, nth): (&str, u32)) -> JobProcess {
    with_short_timeout(job).run_to(point, nth).suspended()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_writes_every_record_once_after_the_coordinator_was_suspended() {
    let deployment = deploy().await;
    for api in [Api::Named, Api::Engine] {
        for point in [("begun", 2), ("pre-committed", 3), ("decided", 1)] {
            let job = deployment.job(api, &format!("{api:?}-{}", point.0));
            // Keep the job at this point until the coordinator is suspended.
            let mut running = suspended_at(&job, point);
            deployment.ratifyd.signal(Signal::STOP);
            running.resume();
            until_retried(&deployment).await;
            deployment.ratifyd.signal(Signal::CONT);
            let ended = running.wait();
            println!("{}: {ended:?}", job.name);
            if ended == Ended::Failed {
                assert!(running.log().contains("TIMEOUT") || running.log().contains("timed out"), "{}", running.log());
                finish(&job);
            }
            check_job(&job, &job.name).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_suspended_past_its_transaction_timeout_writes_every_record_once() {
    let deployment = deploy().await;
    for api in [Api::Named, Api::Engine] {
        for point in [("begun", 2), ("out.Write", 3), ("out.SyncFile", 4)] {
            let job = deployment.job(api, &format!("{api:?}-{}", point.0));
            let mut running = suspended_at(&job, point);
            until_timed_out(&deployment, &job).await;
            running.resume();
            let ended = running.wait();
            println!("{}: {ended:?}", job.name);
            finish(&job);
            check_job(&job, &job.name).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prepared_transaction_outlives_a_suspended_job_and_is_finished_by_its_successor() {
    let deployment = deploy().await;
    let job = deployment.job(Api::Engine, "prepared");
    let mut zombie = suspended_at(&job, ("prepared", 2));
    // A second job serves as a timer. When its transaction has timed out, the prepared one is older than the timeout
    // too.
    let timer = deployment.job(Api::Named, "timer");
    let mut timed = suspended_at(&timer, ("begun", 2));
    until_timed_out(&deployment, &timer).await;
    assert!(!txns(&deployment, &job, "PREPARED").await.is_empty(), "the prepared transaction timed out");
    assert_eq!(job.on_another_host().run(), Ended::Finished);
    check_job(&job, &job.name).await;
    zombie.resume();
    assert_eq!(zombie.wait(), Ended::Failed);
    let log = zombie.log();
    assert!(log.contains("was opened by a newer owner") || log.contains("was superseded by attempt"), "{log}");
    finish(&job);
    check_job(&job, &job.name).await;
    assert!(timed.kill());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn successor_finishes_and_fences_the_zombie_after_job_and_coordinator_were_suspended() {
    let deployment = deploy().await;
    for api in [Api::Named, Api::Engine] {
        for point in [("begun", 2), ("decided", 2), ("pre-committed", 2)] {
            let job = deployment.job(api, &format!("both-{api:?}-{}", point.0));
            let mut zombie = suspended_at(&job, point);
            deployment.ratifyd.signal(Signal::STOP);
            let mut successor = with_short_timeout(&job).on_another_host().start();
            until_retried(&deployment).await;
            deployment.ratifyd.signal(Signal::CONT);
            assert_eq!(successor.wait(), Ended::Finished, "{}", job.name);
            check_job(&job, &job.name).await;
            zombie.resume();
            assert_eq!(zombie.wait(), Ended::Failed, "{}", job.name);
            let log = zombie.log();
            // If the transaction timed out before the successor started, the timeout is the correct reason.
            let reasons = ["was opened by a newer owner", "was superseded by attempt", "was aborted (TIMEOUT)"];
            assert!(reasons.iter().any(|reason| log.contains(reason)), "{}: {log}", job.name);
            finish(&job);
            check_job(&job, &job.name).await;
        }
    }
}
