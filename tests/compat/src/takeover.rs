//! A rolling upgrade of jobs that commit directly: the new release takes over from an old process that is still
//! running.

use std::{path::Path, process::Command};

use ratified_servers::launcher::Signal;
use ratified_tests::poll;
use tempfile::TempDir;

use crate::{
    Api, Backend, Programs, Release, Scenario, cases, input,
    job::{self, Job},
    migration::REFUSAL,
    process::{Coordinator, Process},
    scenario::expect_stop,
    server::Server,
};

impl Scenario {
    /// Freezes a job of `old` at each step of a direct commit, lets `new` take over, and continues the old process.
    /// Then starts `old` again, on the same coordinator and on an empty one. On Kafka, a release before 0.5.0 must
    /// reject the new marker, and every release must reject the commit row of a SQL sink. Returns the number of jobs.
    ///
    /// # Panics
    /// If a row or dead letter is lost or duplicated, or a process that was replaced keeps writing.
    pub async fn take_over(release: Release, backend: Backend, old: &Programs, new: &Programs) -> usize {
        let reads_new_markers = release >= Release::Sixth;
        let sql_cases = cases::sql_takeovers(release, backend);
        // Later releases have fixtures of only a few direct commits.
        let release = release.min(Release::Fifth);
        let scenario = Self { release, backend, server: Server::start(backend).await, dir: TempDir::new().unwrap() };
        let dir = scenario.dir.path();
        input::write(dir, usize::MAX);
        scenario.set_up_server(old, Coordinator::start(&old.ratifyd, &dir.join("data"), &[]).await).await;
        let coordinator = Coordinator::start(&new.ratifyd, &dir.join("data"), &[]).await;
        let empty = Coordinator::start(&old.ratifyd, &dir.join("empty"), &[]).await;
        let mut jobs = match &scenario.server {
            Server::Postgres(_) | Server::MariaDb(_) => sql_jobs(&scenario.server, dir, sql_cases),
            _ => scenario.jobs(),
        };
        jobs.retain(|job| cases::is_direct(release, job.case) && !["first", "lost"].contains(&&*job.step));
        jobs.retain(|job| !["direct-deletes", "migration", "pruned"].contains(&job.kind()));
        for job in &jobs {
            let command = |programs: &Programs, coordinator: &Coordinator, state: &str| {
                let mut command = scenario.command(job, Api::Original, programs, coordinator);
                command.env("STATE_DIR", state);
                command
            };
            replace(job, &coordinator, command(old, &coordinator, "old"), command(new, &coordinator, "new")).await;
            if backend == Backend::Kafka && !reads_new_markers {
                refuse_rollback(command(old, &coordinator, "old"), || command(new, &coordinator, "new")).await;
                continue;
            }
            if job.gets_commit_row() {
                // The successor may so far have finished only the old commit, which converts nothing.
                Process::start(&mut command(new, &coordinator, "new")).succeeds().await;
                expect_stop(&mut command(old, &coordinator, "old"), REFUSAL).await;
                continue;
            }
            if !job.is_diskless() {
                expect_stop(&mut command(old, &empty, "other"), "seek --to destination").await;
            }
            // It is killed after one commit, unless no input is left.
            let status = Process::start(one_commit(&mut command(old, &coordinator, "old"))).wait().await;
            assert!(matches!(status.code(), None | Some(0)), "{} failed after the rollback", job.name);
            Process::start(&mut command(new, &coordinator, "new")).succeeds().await;
            Process::start(&mut command(old, &coordinator, "old")).succeeds().await;
        }
        let outputs = job::outputs(jobs.iter(), &scenario.server, &new.job).await;
        for (job, output) in jobs.iter().zip(outputs) {
            scenario.check_output(job, output);
        }
        jobs.len()
    }
}

/// Creates the jobs and their dead-letter tables.
fn sql_jobs(server: &Server, dir: &Path, cases: Vec<(&'static str, &str)>) -> Vec<Job> {
    let mut jobs = Vec::new();
    for (case, step) in cases {
        let job = Job::new(dir, case, step);
        server.create_letter_table(&job.identifier());
        jobs.push(job);
    }
    jobs
}

fn one_commit(command: &mut Command) -> &mut Command {
    command.env("KILL_AT", "acked").env("KILL_SKIP", "0")
}

/// A release that cannot read the new Kafka marker must stop, and the new one must then finish the job.
///
/// The replaced process may have written the record of its last commit again. The old release then trusts that record
/// instead of the marker, and stores its position before it finds the later commit. The job needs a seek after that.
async fn refuse_rollback(mut old: Command, new: impl Fn() -> Command) {
    let mut old = Process::start(&mut old);
    assert!(!old.wait().await.success(), "the old release did not stop");
    if !old.log().contains("version 2") {
        assert!(old.log().contains("unknown transactions"), "the old release stopped for another reason");
        expect_stop(&mut new(), "seek --to destination").await;
        Process::start(new().env("COMMAND", "recover")).succeeds().await;
    }
    Process::start(&mut new()).succeeds().await;
}

/// The new process commits once while the old one is frozen, and the old one must then fail.
async fn replace(job: &Job, coordinator: &Coordinator, mut old: Command, mut new: Command) {
    job.create_local_tables();
    old.env("FIRST_START", "1").env("FREEZE", "1").env("KILL_AT", &job.step);
    let mut old = Process::start(old.env("KILL_SKIP", if job.captures_changes() { "0" } else { "1" }));
    old.until_frozen().await;
    // The client itself sorts before all longer names.
    let path = format!("/v1/clients?prefix={}&pageSize=1", job.name);
    let epoch = || async { coordinator.get(&path).await["items"][0]["epoch"].as_u64().unwrap() };
    let holds_lock = ["direct-sqlite", "direct-target", "mirror"].contains(&job.kind());
    let old_epoch = if holds_lock { epoch().await } else { 0 };
    let mut new = Process::start(one_commit(&mut new));
    if holds_lock {
        // A frozen process keeps SQLite's write lock and its replication slot, so the successor waits for it.
        poll::until("the successor to fence it", || async { (epoch().await > old_epoch).then_some(()) }).await;
        old.signal(Signal::CONT);
    }
    assert_eq!(new.wait().await.code(), None, "the successor of {} did not commit", job.name);
    old.signal(Signal::CONT);
    assert!(!old.wait().await.success(), "{} kept running after it was replaced", job.name);
}
