//! The drills of docs/operations/backup.md with real processes: back up under load, go on, lose the store, put the backup back, start
//! the jobs; and move the state to an etcd and back under jobs that are not told.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "a failure here is a failed test")]

use std::{fs, path::Path, process::Command};

use ratified::{ClientName, CoordinatorApi, TxnId, protocol::AcceptRequest};
use ratified_crash::{
    Ended, Life,
    check::txn_of,
    job::{Api, JobSpec},
};
use ratified_servers::Etcd;
use ratified_tests::{
    binary,
    config::Config,
    load::{Load, Mix},
    process::{Ratifyd, run_to_end},
    site::{Site, check_job},
};

/// Runs `ratifyd` with these arguments to its end: the exit code, and what it said.
fn ratifyd(arguments: &[&str]) -> (Option<i32>, String) {
    let (status, stderr) = run_to_end(Command::new(binary::ratifyd()).args(arguments));
    (status.code(), stderr)
}

/// Puts the backup in the place of a store that is lost.
fn restore(ratifyd_: &Ratifyd, backup: &Path) {
    let (data, backup) = (ratifyd_.data_dir(), backup.to_str().unwrap());
    let data_dir = data.to_str().unwrap();
    assert_eq!(ratifyd(&["check-store", backup]), (Some(0), String::new()));
    let (code, refused) = ratifyd(&["restore", "--from", backup, "--data-dir", data_dir]);
    assert_eq!(code, Some(1));
    assert!(refused.contains("is not empty: it contains "), "the store is still there: {refused}");
    fs::remove_dir_all(&data).unwrap();
    assert_eq!(ratifyd(&["restore", "--from", backup, "--data-dir", data_dir]), (Some(0), String::new()));
    assert_eq!(ratifyd(&["check-store", data_dir]), (Some(0), String::new()));
}

/// The number of visible transactions after this one.
fn behind(job: &JobSpec, newest: TxnId) -> usize {
    let ids = fs::read_dir(job.out()).unwrap().filter_map(|entry| txn_of(&entry.unwrap().path()));
    std::collections::BTreeSet::from_iter(ids.filter(|id| *id > newest)).len()
}

/// Runs the job to its end, which must be an error; gives what it said.
fn stops(job: &JobSpec) -> String {
    let before = fs::read_to_string(job.dir.join("job.log")).unwrap_or_default().len();
    assert_eq!(job.run(), Ended::Failed);
    fs::read_to_string(job.dir.join("job.log")).unwrap().split_off(before)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_restore_each_job_stops_with_the_reason_and_goes_on_once_it_is_accepted() {
    let mut site = Site::new(Ratifyd::start(Config::new()).await, env!("CARGO_BIN_EXE_job")).await;
    let mut load = Load::start(site.ratifyd.raw(), Mix { seed: 1, clients: 3, contested: 1, keep: None });
    let jobs = [(site.job(Api::Named, "split"), "split"), (site.job(Api::Engine, "engine"), "engine.0")];
    let halfway = jobs.each_ref().map(|(job, _)| job.run_to("applied", 3).suspended());
    load.until_answered(200).await;
    let backup = site.dir.path().join("store.rbk");
    let summary = CoordinatorApi::new(&site.ratifyd.url()).unwrap().backup_to(&backup).await.unwrap();
    assert_eq!(summary.bytes, fs::metadata(&backup).unwrap().len());
    for mut running in halfway {
        running.resume();
        assert_eq!(running.wait(), Ended::Finished, "{}", running.log());
    }
    load.until_answered(200).await;
    load.stop().await;
    site.ratifyd.kill();
    restore(&site.ratifyd, &backup);
    site.ratifyd.start_again().await;

    let api = CoordinatorApi::new(&site.ratifyd.url()).unwrap();
    for (job, client) in &jobs {
        let job = JobSpec { records: 90, ..job.clone() };
        let told = stops(&job);
        let reason = format!("this store was restored from a backup and lacks later transactions of {client}");
        assert!(told.contains(&reason), "{told}");

        // What the sink shows and the backup does not know is told to the transaction.
        let client: ClientName = client.parse().unwrap();
        let item = api.accept(&client, &AcceptRequest::new("compared".to_owned().try_into().unwrap())).await.unwrap();
        assert!(!item.unaccepted);
        let known = site.ratifyd.raw().get(&format!("/v1/preserver/{client}")).await.ok(200);
        let known = known["lastCommitted"]["txnId"].as_str().unwrap().parse().unwrap();
        let unknown = behind(&job, known);
        assert!(unknown >= 2, "{unknown}");
        let told = stops(&job);
        if job.api == Api::Named {
            let reason = format!("the sink has unknown transactions of {client} in ");
            assert!(told.contains(&reason), "{told}");
            let accepted = job.command("accept").run();
            assert_eq!((accepted, job.run()), (Ended::Finished, Ended::Finished));
        } else {
            // The engine has its own position: nothing is written again, and nothing is missing.
            assert!(told.contains("the sink has unknown transactions of engine.0"), "{told}");
            let mut accepting = JobSpec { accepts_unknown: true, ..job.clone() }.start();
            assert_eq!(accepting.wait(), Ended::Finished, "{}", accepting.log());
        }
        check_job(&job, &job.name).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn jobs_go_on_without_being_told_when_the_state_is_moved_to_etcd_and_back() {
    let etcd = Etcd::start(1);
    let mut site = Site::new(Ratifyd::start(Config::new()).await, env!("CARGO_BIN_EXE_job")).await;
    let endpoints = format!("etcd_endpoints={}", etcd.endpoints());
    let shared = Config::new().with("store", "\"etcd\"").with("lease_ttl_seconds", 2);
    let shared = shared.with("etcd_endpoints", format!("{:?}", etcd.endpoints()));
    let data = site.ratifyd.data_dir();
    for (direction, config, records) in [("--to-etcd", shared, 60), ("--to-dir", Config::new(), 120)] {
        let jobs = [Api::Named, Api::Engine].map(|api| JobSpec { records, ..site.job(api, &format!("{api:?}")) });
        let mut running = jobs.each_ref().map(|job| job.run_to("applied", 3).suspended());
        assert_eq!(site.ratifyd.terminate().await.code(), Some(0));
        if direction == "--to-dir" {
            fs::rename(&data, site.ratifyd.side_dir().join("moved-away")).unwrap();
        }
        // They ask in vain for a while.
        running.iter_mut().for_each(Life::resume);
        let (code, told) = ratifyd(&["move", direction, "--data-dir", data.to_str().unwrap(), "--set", &endpoints]);
        assert_eq!(code, Some(0), "{told}");
        site.ratifyd.configure(&config);
        site.ratifyd.start_again().await;
        for mut job in running {
            assert_eq!(job.wait(), Ended::Finished, "{}", job.log());
        }
        for job in &jobs {
            check_job(job, direction).await;
        }
    }
}
