//! Systems without `/proc`, such as macOS. A claim there names no process, so nothing can see that its writer has died.

use std::{fs, process};

use ratified::{
    job::{Command, CommandOptions, SeekTarget},
    prelude::*,
};

use crate::support::site::{FileJob, Row, Running, Site};

fn without_disk(site: &Site, follow: bool) -> FileJob {
    let rows = Job::named("load").source(CsvSource::<Row>::new(site.path("in.csv")).follow(follow));
    let job = rows.map(|row| row.id).sink(FileSink::json(site.path("out"))).stop_on_signals(false);
    job.checkpoint_interval(std::time::Duration::from_millis(20))
        .with_commands()
        .state_in_destination()
        .durable_dir(site.path("out"))
}

fn with_disk(site: &Site, follow: bool) -> FileJob {
    site.job_with("state", "out", follow)
}

/// Commits two rows, and leaves the claim that a killed process would.
async fn after_a_kill(job: fn(&Site, bool) -> FileJob) -> Site {
    let site = Site::new();
    site.append([1, 2]);
    let running = Running::start(job(&site, true));
    site.until_rows(2).await;
    let mut records = fs::read_dir(site.path("out/.claims/load")).unwrap().map(|entry| entry.unwrap().path());
    let path = records.find(|path| path.file_name().unwrap().to_string_lossy().starts_with("_claim_")).unwrap();
    let mut claim: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    running.stop().await.unwrap();
    claim["process"] = serde_json::Value::Null;
    fs::write(path, claim.to_string()).unwrap();
    site
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_resumes_after_a_kill_without_a_command() {
    for job in [with_disk, without_disk] {
        let site = after_a_kill(job).await;
        site.append([3]);
        job(&site, false).run().await.unwrap();
        assert_eq!(site.rows("out"), [1, 2, 3]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_after_a_kill_needs_force_unless_it_has_the_state_directory() {
    let rewind = || Command::Seek(SeekTarget::Start);
    let site = after_a_kill(with_disk).await;
    assert!(site.execute(rewind()).await.is_applied);

    let site = after_a_kill(without_disk).await;
    let error = without_disk(&site, false).execute(rewind(), CommandOptions::default()).await.unwrap_err().to_string();
    let host = String::from_utf8(process::Command::new("uname").arg("-n").output().unwrap().stdout).unwrap();
    let owner = format!("may be running as {}:{}", host.trim(), process::id());
    assert!(error.contains(&owner) && error.contains("--force"), "{error}");
    let forced = without_disk(&site, false).execute(rewind(), CommandOptions::default().force(true)).await;
    assert!(forced.unwrap().is_applied);
}
