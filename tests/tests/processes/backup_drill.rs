//! Follows the procedures of docs/operations/backup.md with real processes: restoring a lost store from a backup, and
//! migrating the store to etcd and back while jobs run.
//!
//! After a restore, a client is read-only until an operator accepts it, because the backup may lack its later
//! transactions.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::{fs, path::Path, process::Command};

use ratified::{ClientName, CoordinatorApi, TxnId, protocol::AcceptRequest};
use ratified_crash::{
    Ended, JobProcess,
    check::txn_of,
    job::{Api, JobSpec},
};
use ratified_servers::Etcd;
use ratified_tests::{
    binary,
    config::Config,
    deployment::{Deployment, check_job},
    load::{Load, Mix},
    process::{Ratifyd, run_to_exit},
};

/// Runs a `ratifyd` subcommand, and returns its exit code and stderr.
fn run_ratifyd(arguments: &[&str]) -> (Option<i32>, String) {
    let (status, stderr) = run_to_exit(Command::new(binary::ratifyd()).args(arguments));
    (status.code(), stderr)
}

/// Deletes the store and restores the backup. First checks that a restore does not overwrite an existing store.
fn restore(ratifyd: &Ratifyd, backup: &Path) {
    let data = ratifyd.data_dir();
    let backup = backup.to_str().unwrap();
    let data_dir = data.to_str().unwrap();
    assert_eq!(run_ratifyd(&["check-store", backup]), (Some(0), String::new()));
    let (code, stderr) = run_ratifyd(&["restore", "--from", backup, "--data-dir", data_dir]);
    assert_eq!(code, Some(1));
    assert!(stderr.contains("is not empty: it contains "), "the restore must name the existing store: {stderr}");
    fs::remove_dir_all(&data).unwrap();
    assert_eq!(run_ratifyd(&["restore", "--from", backup, "--data-dir", data_dir]), (Some(0), String::new()));
    assert_eq!(run_ratifyd(&["check-store", data_dir]), (Some(0), String::new()));
}

/// Returns the number of transactions in the job's output whose id is greater than `newest`.
fn count_published_after(job: &JobSpec, newest: TxnId) -> usize {
    let ids = fs::read_dir(job.out()).unwrap().filter_map(|entry| txn_of(&entry.unwrap().path()));
    std::collections::BTreeSet::from_iter(ids.filter(|id| *id > newest)).len()
}

/// Runs the job, asserts that it fails, and returns the log of this run.
fn run_until_error(job: &JobSpec) -> String {
    let before = fs::read_to_string(job.dir.join("job.log")).unwrap_or_default().len();
    assert_eq!(job.run(), Ended::Failed);
    fs::read_to_string(job.dir.join("job.log")).unwrap().split_off(before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restore_each_job_stops_with_the_reason_and_resumes_once_accepted() {
    let mut deployment = Deployment::new(Ratifyd::start(Config::new()).await, env!("CARGO_BIN_EXE_job")).await;
    let mut load = Load::start(deployment.ratifyd.raw(), Mix { seed: 1, clients: 3, contested: 1, keep: None });
    let jobs = [(deployment.job(Api::Named, "split"), "split"), (deployment.job(Api::Engine, "engine"), "engine.0")];
    let halfway = jobs.each_ref().map(|(job, _)| job.run_to("applied", 3).suspended());
    load.until_responses(200).await;
    let backup = deployment.dir.path().join("store.rbk");
    let summary = CoordinatorApi::new(&deployment.ratifyd.url()).unwrap().backup_to(&backup).await.unwrap();
    assert_eq!(summary.bytes, fs::metadata(&backup).unwrap().len());
    for mut running in halfway {
        running.resume();
        assert_eq!(running.wait(), Ended::Finished, "{}", running.log());
    }
    load.until_responses(200).await;
    load.stop().await;
    deployment.ratifyd.kill();
    restore(&deployment.ratifyd, &backup);
    deployment.ratifyd.start_again().await;

    let api = CoordinatorApi::new(&deployment.ratifyd.url()).unwrap();
    for (job, client) in &jobs {
        let job = JobSpec { records: 90, ..job.clone() };
        let log = run_until_error(&job);
        let reason = format!("this store was restored from a backup and lacks later transactions of {client}");
        assert!(log.contains(&reason), "{log}");

        // Accepting the client is not enough. The sink has published transactions that the backup lacks, so the job
        // stops again until those are accepted too.
        let client: ClientName = client.parse().unwrap();
        let item = api.accept(&client, &AcceptRequest::new("compared".to_owned().try_into().unwrap())).await.unwrap();
        assert!(!item.unaccepted);
        let preserved = deployment.ratifyd.raw().get(&format!("/v1/preserver/{client}")).await.ok(200);
        let last_commit = preserved["lastCommitted"]["txnId"].as_str().unwrap().parse().unwrap();
        let unknown = count_published_after(&job, last_commit);
        assert!(unknown >= 2, "{unknown}");
        let log = run_until_error(&job);
        if job.api == Api::Named {
            let reason = format!("the sink has unknown transactions of {client} in ");
            assert!(log.contains(&reason), "{log}");
            let accepted = job.command("accept").run();
            assert_eq!((accepted, job.run()), (Ended::Finished, Ended::Finished));
        } else {
            // The engine keeps its own input position, so no record is duplicated or lost.
            assert!(log.contains("the sink has unknown transactions of engine.0"), "{log}");
            let mut accepting = JobSpec { accepts_unknown: true, ..job.clone() }.start();
            assert_eq!(accepting.wait(), Ended::Finished, "{}", accepting.log());
        }
        check_job(&job, &job.name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_continue_unchanged_when_the_store_is_migrated_to_etcd_and_back() {
    let etcd = Etcd::start(1);
    let mut deployment = Deployment::new(Ratifyd::start(Config::new()).await, env!("CARGO_BIN_EXE_job")).await;
    let endpoints = format!("etcd_endpoints={}", etcd.endpoints());
    let etcd_config = Config::new().with("store", "\"etcd\"").with("lease_ttl_seconds", 2);
    let etcd_config = etcd_config.with("etcd_endpoints", format!("{:?}", etcd.endpoints()));
    let data = deployment.ratifyd.data_dir();
    for (direction, config, records) in [("--to-etcd", etcd_config, 60), ("--to-dir", Config::new(), 120)] {
        let jobs = [Api::Named, Api::Engine].map(|api| JobSpec { records, ..deployment.job(api, &format!("{api:?}")) });
        let mut running = jobs.each_ref().map(|job| job.run_to("applied", 3).suspended());
        assert_eq!(deployment.ratifyd.terminate().await.code(), Some(0));
        if direction == "--to-dir" {
            fs::rename(&data, deployment.ratifyd.scratch_dir().join("moved-away")).unwrap();
        }
        // The jobs retry their requests until the coordinator is running again.
        running.iter_mut().for_each(JobProcess::resume);
        let (code, stderr) =
            run_ratifyd(&["move", direction, "--data-dir", data.to_str().unwrap(), "--set", &endpoints]);
        assert_eq!(code, Some(0), "{stderr}");
        deployment.ratifyd.configure(&config);
        deployment.ratifyd.start_again().await;
        for mut job in running {
            assert_eq!(job.wait(), Ended::Finished, "{}", job.log());
        }
        for job in &jobs {
            check_job(job, direction).await;
        }
    }
}
