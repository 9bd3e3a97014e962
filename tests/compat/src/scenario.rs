//! Jobs and a coordinator that one release interrupts and another resumes.

use std::{fs, os::unix::process::ExitStatusExt as _, path::Path, process::Command};

use ratified_tests::{poll, process::copy_dir};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    Api, Backend, Programs, Release, cdc, etcd, input,
    job::{self, Job},
    postgres,
    process::{Coordinator, Process, ratifyd, run},
    records,
    server::Server,
};

/// Each case is killed once before the decision, once after it, and once between publishing and acknowledging.
const KILL_POINTS: [&str; 3] = ["staged", "decided", "applied"];
const TRANSACTIONS: usize = 4;

/// The state left by killed jobs and a killed coordinator.
pub struct Scenario {
    release: Release,
    backend: Backend,
    server: Server,
    dir: TempDir,
}

impl Scenario {
    async fn new(release: Release, backend: Backend) -> Self {
        Self { release, backend, server: Server::start(backend).await, dir: TempDir::new().unwrap() }
    }

    /// Runs every case of the backend on up to `rows` rows. Kills each job mid-stream, then the coordinator.
    pub async fn interrupt(release: Release, backend: Backend, programs: &Programs, rows: usize) -> Self {
        let scenario = Self::new(release, backend).await;
        let dir = scenario.dir.path();
        input::write(dir, rows);
        if release.cases(backend).contains(&"named-directory") {
            input::write_inbox(dir);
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
        let (dir, fixture) = (self.dir.path(), self.release.fixture(self.backend));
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
        let mut scenario = Self::new(release, backend).await;
        let dir = scenario.dir.path();
        run(Command::new("tar").args(["--no-same-owner", "-xf"]).arg(release.fixture(backend)).current_dir(dir));
        scenario.server.load(&dir.join("server")).await;
        scenario
    }

    /// Upgrades the coordinator and runs every job to the end. Returns the number of jobs.
    ///
    /// # Panics
    /// If a coordinator record has changed, a row or dead letter is lost or duplicated, or anything stays staged.
    pub async fn resume(&self, programs: &Programs, api: Api) -> usize {
        let (dir, jobs) = (self.dir.path(), self.jobs());
        if self.release == Release::First {
            migrate(&programs.ratifyd, &dir.join("data")).await;
        }
        if let Server::Etcd(server) = &self.server {
            etcd::expire_member(server);
        }
        let coordinator = self.coordinator(programs).await;
        records::compare(&coordinator, &dir.join("responses.json")).await;
        for (job, _) in &jobs {
            self.finish(job, Process::start(&mut self.command(job, api, programs, &coordinator))).await;
        }
        let outputs = job::outputs(jobs.iter().map(|(job, _)| job), &self.server, &programs.job).await;
        for ((job, _), output) in jobs.iter().zip(outputs) {
            self.check_output(job, output);
            assert_eq!(job.staged(&self.server).await, [""; 0], "{}", job.name);
            assert_eq!(unfinished(job, "", programs, &coordinator).await, json!([]), "{}", job.name);
        }
        coordinator.stop().await;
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

    /// Waits for the end of a job's input. A consumer group has no end, so it is stopped after the last row.
    async fn finish(&self, job: &Job, mut process: Process) {
        if job.kind() != "group" {
            return process.succeeds().await;
        }
        let last = input::expected(self.dir.path(), job).0.pop();
        poll::until_some("a group to publish its last row", || {
            process.assert_running();
            (job.published("out").pop() == last).then_some(())
        })
        .await;
        process.stop().await;
    }

    fn check_output(&self, job: &Job, mut output: Vec<String>) {
        let (name, (mut rows, rejected)) = (&job.name, input::expected(self.dir.path(), job));
        if !job.is_ordered() {
            output.sort();
            rows.sort();
        }
        assert_eq!(output, rows, "{name}");
        assert_eq!(job.dead_letters(&input::rows(self.dir.path())), rejected, "dead letters of {name}");
        if job.kind() == "composite" {
            assert_eq!(job.published("copy"), rows, "{name}");
        }
    }

    fn has_backup(&self) -> bool {
        self.backend == Backend::Local && self.release != Release::First
    }

    fn jobs(&self) -> Vec<(Job, &'static str)> {
        let cases = self.release.cases(self.backend).into_iter();
        cases.flat_map(|case| KILL_POINTS.map(|point| (Job::new(self.dir.path(), case, point), point))).collect()
    }

    fn batch(&self) -> usize {
        input::rows(self.dir.path()).len().div_ceil(TRANSACTIONS)
    }

    fn command(&self, job: &Job, api: Api, programs: &Programs, coordinator: &Coordinator) -> Command {
        let mut command = job.command(&programs.job, api, &coordinator.url, self.batch());
        command.env("SERVER", self.server.address());
        command
    }

    async fn coordinator(&self, programs: &Programs) -> Coordinator {
        Coordinator::start(&programs.ratifyd, &self.dir.path().join("data"), &self.server.coordinator_settings()).await
    }

    async fn set_up_server(&self, programs: &Programs, coordinator: Coordinator) {
        let dir = self.dir.path();
        match &self.server {
            Server::Postgres(server) => postgres::create_tables(server, &input::rows(dir)),
            Server::Kafka(server) => {
                for topic in ["input", "output"] {
                    server.create_topic(topic, 1, &[("retention.ms", "-1")]);
                }
                run(self
                    .command(&Job::new(dir, "fill-kafka", "input"), Api::Original, programs, &coordinator)
                    .env("FIRST_START", "1"));
            }
            Server::Etcd(server) => {
                coordinator.stop().await;
                let mut moving = ratifyd(&programs.ratifyd, "move", Path::new("data"), &etcd::settings(server));
                run(moving.arg("--to-etcd").current_dir(dir));
            }
            // Each job commits its snapshot now, because prepared transactions would block the creation of slots.
            Server::Cdc(server) => {
                cdc::set_up(server);
                let (rows, batch) = (input::rows(dir), self.batch());
                for (job, _) in self.jobs() {
                    cdc::create_table(server, &job);
                    cdc::insert(server, &job, &rows[..batch], batch);
                    run(&mut self.command(&job, Api::Original, programs, &coordinator));
                    cdc::insert(server, &job, &rows[batch..], batch);
                }
            }
            Server::None | Server::S3(_) | Server::Nats(_) | Server::Iceberg(_) => {}
        }
    }

    async fn kill_jobs(&self, programs: &Programs, coordinator: &Coordinator) {
        let mut jobs = self.jobs();
        for (job, point) in &jobs {
            let mut command = self.command(job, Api::Original, programs, coordinator);
            if self.backend == Backend::Cdc {
                command.env("KILL_SKIP", "0");
            }
            let mut process = Process::start(command.env("FIRST_START", "1").env("KILL_AT", point));
            assert_eq!(process.wait().await.signal(), Some(9), "{} was not killed", job.name);
        }
        jobs.retain(|(_, point)| *point == "decided");
        let outputs = job::outputs(jobs.iter().map(|(job, _)| job), &self.server, &programs.job).await;
        for ((job, _), output) in jobs.iter().zip(outputs) {
            let (name, letters) = (&job.name, job.dead_letters(&input::rows(self.dir.path())));
            let decided = unfinished(job, "&state=COMMITTING", programs, coordinator).await;
            assert!(decided[0].is_object(), "{name} has no decided commit");
            assert!(output.len() + letters.len() < 2 * self.batch(), "{name} has applied its decided commit");
            assert!(!job.is_named() || !job.files("rejects/.staged").is_empty(), "{name} has staged no dead letter");
            assert!(job.kind() != "large-state" || !job.files("state").is_empty(), "{name} has no state snapshot");
            assert!(job.kind() != "directory" || !job.files("files").is_empty(), "{name} has no index page");
        }
    }
}

/// Lists a job's unfinished transactions. An embedded coordinator's store is read from a copy.
async fn unfinished(job: &Job, filter: &str, programs: &Programs, shared: &Coordinator) -> Value {
    let path = format!("/v1/txns?clientPrefix={}{filter}", job.name);
    if job.kind() != "embedded" {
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
