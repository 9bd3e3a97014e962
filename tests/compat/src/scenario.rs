//! Jobs and a coordinator that one release interrupts and another resumes.

use std::{collections::BTreeSet, fs, path::Path, process::Command, time::UNIX_EPOCH};

use ratified_tests::{poll, process::copy_dir};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    Api, Backend, Programs, Release, avro, cases, cdc, client, etcd, ingest, input,
    job::{self, Job},
    process::{Coordinator, Process, ratifyd, run},
    pulsar, records,
    server::Server,
};

pub(crate) const TRANSACTIONS: usize = 4;

/// The state left by killed jobs and a killed coordinator.
pub struct Scenario {
    pub(crate) release: Release,
    pub(crate) backend: Backend,
    pub(crate) server: Server,
    pub(crate) dir: TempDir,
}

impl Scenario {
    /// Runs every case of the backend on up to `rows` rows. Kills each job mid-stream, then the coordinator.
    pub async fn interrupt(release: Release, backend: Backend, programs: &Programs, rows: usize) -> Self {
        let scenario = Self { release, backend, server: Server::start(backend).await, dir: TempDir::new().unwrap() };
        let dir = scenario.dir.path();
        input::write(dir, rows);
        if scenario.has_kind("directory") || scenario.has_kind("bucket") {
            input::write_inbox(dir);
        }
        if scenario.has_kind("array") {
            input::write_arrays(dir);
        }
        if scenario.has_kind("joined") {
            input::write_joined(dir);
        }
        // Records from before a restart or a move are in tables or map cells; later ones are in the journal or log.
        let first = Coordinator::start(&programs.ratifyd, &dir.join("data"), &[]).await;
        records::create(&first, release, 0).await;
        scenario.set_up_server(programs, first).await;
        let coordinator = scenario.coordinator(programs).await;
        records::create(&coordinator, release, 1).await;
        scenario.kill_jobs(programs, &coordinator).await;
        records::save(&coordinator, &[], &dir.join("responses.json")).await;
        if scenario.has_backup() {
            records::save_backup(&coordinator, &programs.ratifyd, dir).await;
        }
        scenario
    }

    /// Writes the scenario's fixture.
    pub fn save(mut self, programs: &Programs) {
        let dir = self.dir.path();
        let fixture = self.release.fixture(self.backend);
        self.server.save(&dir.join("server"));
        if let Server::Etcd(server) = &self.server {
            etcd::interrupt_move(server, &programs.ratifyd, dir);
        }
        fs::create_dir_all(fixture.parent().unwrap()).unwrap();
        // The lock files of pending stores name the host.
        let options =
            ["--sparse", "--hole-detection=raw", "--sort=name", "--numeric-owner", "--exclude=*.lock", "-acf"];
        run(Command::new("tar").args(options).arg(fixture).arg(".").current_dir(dir));
    }

    /// Recreates a scenario from its fixture.
    pub async fn load(release: Release, backend: Backend) -> Self {
        let dir = TempDir::new().unwrap();
        run(Command::new("tar").args(["--no-same-owner", "-xf"]).arg(release.fixture(backend)).current_dir(&dir));
        Self { release, backend, server: Server::restore(backend, &dir.path().join("server")).await, dir }
    }

    /// Whether the fixture's file at `path`, or a file below it, contains `text`.
    pub fn holds(&self, path: &str, text: &str) -> bool {
        let mut grep = Command::new("grep");
        let status = grep.args(["-rqaF", text, path]).current_dir(&self.dir).status().unwrap();
        assert!(matches!(status.code(), Some(0 | 1)), "cannot search {path}");
        status.success()
    }

    /// Upgrades the coordinator and runs every job to the end. Returns the number of jobs.
    ///
    /// # Panics
    /// If a coordinator record has changed, a row or dead letter is lost or duplicated, or anything stays staged.
    pub async fn resume(&self, programs: &Programs, api: Api) -> usize {
        let dir = self.dir.path();
        let jobs = self.jobs();
        if self.release == Release::First {
            migrate(&programs.ratifyd, &dir.join("data")).await;
        }
        if let Server::Etcd(server) = &self.server {
            etcd::expire_member(server);
        }
        let coordinator = self.coordinator(programs).await;
        records::compare(&coordinator, &dir.join("responses.json")).await;
        // The jobs that have lost their state start on an empty coordinator.
        let replacement = Coordinator::start(&programs.ratifyd, &dir.join("replacement"), &[]).await;
        let coordinator_of = |job: &Job| if job.step == "lost" { &replacement } else { &coordinator };
        let registry = avro::registry(2);
        for job in &jobs {
            let command = || {
                let mut command = self.command(job, api, programs, coordinator_of(job));
                command.env("REGISTRY", registry.url());
                command
            };
            self.finish(job, command).await;
        }
        let outputs = job::outputs(jobs.iter(), &self.server, &programs.job).await;
        for (job, output) in jobs.iter().zip(outputs) {
            self.check_output(job, output);
            assert_eq!(job.staged(&self.server).await, [""; 0], "{}", job.name);
            assert_eq!(unfinished(job, "", programs, coordinator_of(job)).await, json!([]), "{}", job.name);
        }
        coordinator.stop().await;
        if self.backend == Backend::Parquet {
            ingest::resume(programs, dir);
            if self.release >= Release::Sixth {
                ingest::resume_inputs(programs, dir);
            }
        }
        match (self.release, &self.server) {
            (Release::Seventh, Server::S3(server)) => ingest::resume_undeclared(programs, dir, server),
            (Release::Seventh, Server::None) => client::resume(programs, &dir.join("client")).await,
            (Release::Eighth, Server::None) => client::resume_standbys(programs, &dir.join("client")).await,
            _ => {}
        }
        if self.has_backup() {
            records::compare_backup(&programs.ratifyd, dir).await;
        }
        jobs.len()
    }

    /// Completes the interrupted `ratifyd move` of a resumed etcd fixture.
    pub async fn finish_move(&self, programs: &Programs) {
        let Server::Etcd(server) = &self.server else { panic!("{:?} has no move", self.backend) };
        etcd::finish_move(server, &programs.ratifyd, self.dir.path()).await;
        run(Command::new(&programs.ratifyd).arg("check-store").arg(self.dir.path().join("importing")));
    }

    /// Runs a job to the end of its input, with the commands that its case needs.
    async fn finish(&self, job: &Job, command: impl Fn() -> Command) {
        let rows = input::rows(self.dir.path());
        let started = UNIX_EPOCH.elapsed().unwrap().as_secs();
        match (job.kind(), &self.server) {
            _ if job.step == "lost" => {
                fs::remove_dir_all(job.dir.join("pending")).unwrap();
                expect_stop(&mut command(), "seek --to destination").await;
                run(command().env("COMMAND", "recover"));
            }
            ("migration", Server::Cdc(server)) => cdc::continue_migration(server, job, &rows, self.batch()),
            (kind, _) if kind == "redrive" || job.step == "rejected" => {
                run(command().env_remove("REJECT").env("COMMAND", "redrive rejects"));
            }
            // The first run creates a slot without a snapshot.
            ("gap", Server::Cdc(server)) => {
                run(&mut command());
                cdc::insert(server, job, &rows[self.batch()..], self.batch());
            }
            // Only the note beside the input shows that the job had read this file.
            ("restored", _) => {
                let file = input::last_in_inbox(self.dir.path());
                let aside = job.dir.join("aside");
                fs::rename(&file, &aside).unwrap();
                expect_stop(&mut command(), "was restored to an earlier commit").await;
                fs::rename(&aside, &file).unwrap();
                // The restore has removed the later pages, so the job cannot tell whether files are missing.
                if input::inbox_fills_pages(self.dir.path()) {
                    expect_stop(&mut command(), "seek --to destination").await;
                    run(command().env("COMMAND", "recover"));
                }
            }
            ("direct-sqlx-escaped", Server::Postgres(server)) => {
                expect_stop(&mut command(), "DELETE FROM").await;
                server.sql("DELETE FROM ratified_sqlx_markers WHERE name LIKE 'escaped/%'");
                // The job has never committed, and the table has the rows of the others.
                run(command().env("COMMAND", "rewind"));
            }
            // Only the row `moved/CLIENT` shows that the position in the default schema is outdated.
            ("direct-sqlx-moved", _) => {
                expect_stop(&mut command(), "other control tables").await;
                run(command().env("COMMAND", "accept"));
            }
            // Only the position's `has_other_records` shows `accept` what it must pass.
            ("repeated", _) => drop(run(command().env("COMMAND", "accept"))),
            ("paused", _) => {
                expect_stop(&mut command(), "paused: fixture").await;
                run(command().env("COMMAND", "resume"));
            }
            ("resumed", _) => assert!(has_stored_stop(command()), "{} has lost its last stop", job.name),
            ("direct-target", _) => expect_stop(command().env("TARGET_ID", "another"), "recreated").await,
            (_, Server::Pulsar(server)) if pulsar::reads_avro(job) => pulsar::produce_avro(server, 2, &[]),
            // The job reaches this number only with the counts in its stored position.
            ("budget", _) => {
                expect_stop(command().env("MIN_RECORDS", rows.len().to_string()), "records were rejected").await
            }
            _ => {}
        }
        let mut process = Process::start(&mut command());
        if ["group", "shared", "stream"].contains(&job.kind()) {
            // A consumer group or a stream has no end, so it is stopped after the last row.
            let expected = input::expected(self.dir.path(), job).0;
            poll::until_some("a job to publish its last row", || {
                process.assert_running();
                let published: BTreeSet<_> = job.published("out").into_iter().collect();
                expected.iter().all(|row| published.contains(row)).then_some(())
            })
            .await;
            process.stop().await;
        } else {
            process.succeeds().await;
        }
        assert!(job.hold_expiries().iter().all(|expiry| *expiry >= started), "{} has kept an expired hold", job.name);
    }

    pub(crate) fn check_output(&self, job: &Job, mut output: Vec<String>) {
        let name = &job.name;
        let (mut rows, rejected) = input::expected(self.dir.path(), job);
        let mut letters = job.dead_letters(&self.server, &input::rows(self.dir.path()));
        if !job.is_ordered() {
            output.sort();
            rows.sort();
        }
        // Partitions are read in any order. The rows start with their time, so sorting restores the input's.
        if job.kind() == "shared" {
            letters.sort();
        }
        assert_eq!(output, rows, "{name}");
        assert_eq!(letters, rejected, "dead letters of {name}");
        if let ("migration", Server::Cdc(server)) = (job.kind(), &self.server) {
            cdc::assert_mirrored(server, job);
        }
        if job.kind() == "composite" {
            let mut copy = job.published("copy");
            if !job.is_ordered() {
                copy.sort();
            }
            assert_eq!(copy, rows, "{name}");
        }
    }

    fn has_backup(&self) -> bool {
        self.backend == Backend::Local && self.release != Release::First
    }

    pub(crate) fn has_kind(&self, kind: &str) -> bool {
        self.jobs().iter().any(|job| job.kind() == kind)
    }

    pub(crate) fn jobs(&self) -> Vec<Job> {
        let dir = self.dir.path();
        cases::jobs(self.release, self.backend).into_iter().map(|(case, step)| Job::new(dir, case, step)).collect()
    }

    pub(crate) fn batch(&self) -> usize {
        input::rows(self.dir.path()).len().div_ceil(TRANSACTIONS)
    }

    pub(crate) fn command(&self, job: &Job, api: Api, programs: &Programs, coordinator: &Coordinator) -> Command {
        let mut command = job.command(&programs.job, api, &coordinator.url, self.batch());
        command.env("SERVER", self.server.address());
        command
    }

    async fn coordinator(&self, programs: &Programs) -> Coordinator {
        let settings = self.server.coordinator_settings(self.backend);
        Coordinator::start(&programs.ratifyd, &self.dir.path().join("data"), &settings).await
    }
}

pub(crate) async fn expect_stop(command: &mut Command, reason: &str) {
    let mut process = Process::start(command);
    assert!(!process.wait().await.success(), "{command:?} did not stop");
    assert!(process.log().contains(reason), "{command:?} did not stop with {reason:?}");
}

/// Whether `status` shows the error that has parked the job.
pub(crate) fn has_stored_stop(mut command: Command) -> bool {
    run(command.env("COMMAND", "status")).contains("the login has expired")
}

/// Lists a job's unfinished transactions. An embedded coordinator's store is read from a copy.
pub(crate) async fn unfinished(job: &Job, filter: &str, programs: &Programs, shared: &Coordinator) -> Value {
    let path = format!("/v1/txns?clientPrefix={}{filter}", job.name);
    if !job.has_embedded_coordinator() {
        return shared.get(&path).await["items"].take();
    }
    let copy = TempDir::new().unwrap();
    copy_dir(&job.dir.join("coordinator"), copy.path());
    Coordinator::start(&programs.ratifyd, copy.path(), &[]).await.get(&path).await["items"].take()
}

async fn migrate(program: &Path, data: &Path) {
    let mut early = Process::start(&mut ratifyd(program, "serve", data, &[]));
    assert_eq!(early.wait().await.code(), Some(1));
    assert!(early.log().contains("ratifyd-migrate --data-dir"));
    assert_eq!(ratifyd_migrate::migrate(data, &mut drop).unwrap(), ratifyd_migrate::Outcome::Migrated);
}
