//! Brings jobs to the state that a fixture holds, and checks that each was killed at the intended step.

use std::{fs, os::unix::process::ExitStatusExt as _, path::Path, process::Command};

use ratified_tests::{poll, process::copy_dir};

use crate::{
    Api, Backend, Programs, Release, Scenario, avro, cases, cdc, client, etcd, ingest, input,
    job::{self, Job},
    mariadb, postgres,
    process::{Coordinator, Process, ratifyd, run},
    pulsar, python,
    scenario::{TRANSACTIONS, expect_stop, has_stored_stop, unfinished},
    server::Server,
};

impl Scenario {
    pub(crate) async fn set_up_server(&self, programs: &Programs, coordinator: Coordinator) {
        let dir = self.dir.path();
        let fill = |case| {
            let job = Job::new(dir, case, "input");
            run(self.command(&job, Api::Original, programs, &coordinator).env("FIRST_START", "1").env_remove("REJECT"))
        };
        match &self.server {
            Server::Postgres(server) if self.backend == Backend::PostgresStore => {
                coordinator.stop().await;
                let mut moving =
                    ratifyd(&programs.ratifyd, "move", Path::new("data"), &postgres::store_settings(server));
                run(moving.arg("--to-postgres").current_dir(dir));
            }
            Server::Postgres(server) => {
                postgres::create_tables(server, &input::rows(dir));
                if self.has_kind("direct-sqlx-tenant") {
                    postgres::create_namesakes(server);
                }
            }
            Server::MariaDb(server) => mariadb::create_output_table(server),
            Server::Kafka(server) => {
                for topic in ["input", "output"] {
                    server.create_topic(topic, 1, &[("retention.ms", "-1")]);
                }
                fill("fill-kafka");
                if self.has_kind("direct-kafka") {
                    server.create_topic("direct", 1, &[("retention.ms", "-1")]);
                }
                if self.has_kind("avro") {
                    server.create_topic("avro", 1, &[("retention.ms", "-1")]);
                    fill("named-fill-avro");
                }
                if self.has_kind("as-written") {
                    server.create_topic("avro", 1, &[("retention.ms", "-1")]);
                    fill("named-fill-documents");
                }
                if self.has_kind("shared") {
                    server.create_topic("shared", TRANSACTIONS as u32, &[("retention.ms", "-1")]);
                    fill("named-fill-shared");
                }
            }
            Server::Etcd(server) => {
                coordinator.stop().await;
                let mut moving = ratifyd(&programs.ratifyd, "move", Path::new("data"), &etcd::settings(server));
                run(moving.arg("--to-etcd").current_dir(dir));
            }
            Server::Cdc(server) => self.take_snapshots(server, programs, &coordinator),
            Server::Pulsar(server) => pulsar::set_up(server, &self.jobs(), &input::rows(dir)),
            Server::None if self.backend == Backend::Parquet => {
                python::write_parquet(dir, self.batch());
                ingest::start(programs, dir);
                if self.release >= Release::Sixth {
                    ingest::start_inputs(programs, dir);
                }
            }
            Server::S3(server) if self.has_kind("bucket") => server.move_in(dir, "inbox"),
            Server::S3(server) if self.release == Release::Seventh => ingest::start_undeclared(programs, dir, server),
            Server::None if self.release == Release::Seventh => client::start(programs, &dir.join("client")).await,
            Server::None if self.release == Release::Eighth => {
                client::start_standbys(programs, &dir.join("client")).await
            }
            Server::None | Server::S3(_) | Server::Nats(_) | Server::Iceberg(_) => {}
        }
        for job in self.jobs().iter().filter(|job| job.has_letter_table()) {
            self.server.create_letter_table(&job.identifier());
        }
    }

    /// Each job commits its snapshot now, because prepared transactions would block the creation of slots.
    fn take_snapshots(&self, server: &ratified_servers::Postgres, programs: &Programs, coordinator: &Coordinator) {
        let rows = input::rows(self.dir.path());
        let batch = self.batch();
        cdc::set_up(server);
        postgres::create_tables(server, &rows);
        for job in self.jobs().iter().filter(|job| job.captures_changes()) {
            let command = || self.command(job, Api::Original, programs, coordinator);
            cdc::create_table(server, job);
            cdc::insert(server, job, &rows[..batch], batch);
            run(&mut command());
            if job.kind() == "migration" {
                cdc::start_migration(server, job, &rows, batch);
                run(command().env("COMMAND", "copy"));
            } else if job.kind() == "gap" {
                cdc::drop_slot(server, job);
            } else {
                cdc::insert(server, job, &rows[batch..], batch);
            }
        }
    }

    pub(crate) async fn kill_jobs(&self, programs: &Programs, coordinator: &Coordinator) {
        let mut jobs = self.jobs();
        let registry = avro::registry(1);
        for job in &jobs {
            let command = || {
                let mut command = self.command(job, Api::Original, programs, coordinator);
                command.env("REGISTRY", registry.url());
                command
            };
            if ["finished", "rejected"].contains(&job.step.as_str()) {
                complete(job, command).await;
                continue;
            }
            kill(job, command).await;
            // An open transaction would time out while the other jobs run.
            if job.is_diskless() {
                let is_visible = match job.step.as_str() {
                    "decided" => cases::is_direct(self.release, job.case),
                    step => ["committed", "applied", "acked"].contains(&step),
                };
                self.check_visible(job, programs, is_visible).await;
            } else if cases::is_direct(self.release, job.case) {
                self.check_direct_step(job, programs, coordinator).await;
            }
        }
        jobs.retain(|job| job.step == "decided" && !job.is_diskless() && !cases::is_direct(self.release, job.case));
        let outputs = job::outputs(jobs.iter(), &self.server, &programs.job).await;
        for (job, output) in jobs.iter().zip(outputs) {
            let name = &job.name;
            let decided = unfinished(job, "&state=COMMITTING", programs, coordinator).await;
            assert!(decided[0].is_object(), "{name} has no decided commit");
            if ["redrive", "replayed"].contains(&job.kind()) {
                continue;
            }
            let letters = job.dead_letters(&self.server, &input::rows(self.dir.path()));
            assert!(output.len() + letters.len() < 2 * self.batch(), "{name} has applied its decided commit");
            assert!(!job.is_named() || !job.files("rejects/.staged").is_empty(), "{name} has staged no dead letter");
            assert!(job.kind() != "large-state" || !job.files("state").is_empty(), "{name} has no state snapshot");
            let has_index = ["bucket", "directory"].contains(&job.kind());
            assert!(!has_index || !job.files("files").is_empty(), "{name} has no index page");
            assert!(job.kind() != "hold" || !job.hold_expiries().is_empty(), "{name} has no hold");
        }
    }

    /// The coordinator's state and the visible rows together identify the step of a direct commit.
    async fn check_direct_step(&self, job: &Job, programs: &Programs, coordinator: &Coordinator) {
        let (state, is_visible) = match job.step.as_str() {
            "begun" | "staged" | "announced" => ("OPEN", false),
            "prepared" => ("PREPARED", false),
            "committed" => ("PREPARED", true),
            "decided" | "applied" => ("COMMITTING", true),
            _ => return,
        };
        let txns = unfinished(job, &format!("&state={state}"), programs, coordinator).await;
        assert!(txns[0].is_object(), "{} has no transaction in the state {state}", job.name);
        self.check_visible(job, programs, is_visible).await;
    }

    /// Checks whether the rows of the second transaction are published.
    async fn check_visible(&self, job: &Job, programs: &Programs, is_visible: bool) {
        // A Kafka consumer would wait for the open transactions.
        if self.backend != Backend::Kafka {
            let output = job::outputs([job].into_iter(), &self.server, &programs.job).await.concat();
            assert_eq!(output.len() > self.batch(), is_visible, "{} has published {output:?}", job.name);
        }
    }
}

/// Runs a job to the end of its input.
async fn complete(job: &Job, command: impl Fn() -> Command) {
    match job.kind() {
        "gap" => drop(run(command().env("COMMAND", "accept"))),
        "direct-sqlx-escaped" => expect_stop(command().env("FIRST_START", "1"), "DELETE FROM").await,
        "repeated" => expect_stop(command().env("FIRST_START", "1"), "but other records").await,
        // A command is killed before it writes anything but its heartbeat.
        "standby" => {
            run(command().env("FIRST_START", "1"));
            let mut redrive = command();
            redrive.env_remove("REJECT").env("COMMAND", "redrive rejects");
            expect_kill(job, redrive.env("KILL_AT", "begun").env("KILL_SKIP", "0")).await;
        }
        "paused" | "resumed" => {
            let parked = Process::start(command().env("FIRST_START", "1"));
            poll::until_some("a job to park", || has_stored_stop(command()).then_some(())).await;
            drop(parked);
            run(command().env("COMMAND", "pause"));
            if job.kind() == "resumed" {
                run(command().env("COMMAND", "resume"));
            }
        }
        // The destination returns to the first commit.
        "restored" | "earlier-state" => {
            expect_kill(job, command().env("FIRST_START", "1").env("KILL_AT", "acked").env("KILL_SKIP", "0")).await;
            let backup = job.dir.with_extension("backup");
            copy_dir(&job.dir, &backup);
            run(&mut command());
            fs::remove_dir_all(&job.dir).unwrap();
            fs::rename(backup, &job.dir).unwrap();
        }
        _ => drop(run(command().env("FIRST_START", "1"))),
    }
}

/// Runs a job until it is killed in its second transaction, with the commands that its case needs.
async fn kill(job: &Job, command: impl Fn() -> Command) {
    let killed_at = |step: &str| {
        let mut command = command();
        command.env("FIRST_START", "1").env("KILL_AT", step);
        command
    };
    job.create_local_tables();
    let mut last = killed_at(&job.step);
    match job.kind() {
        _ if job.step == "first" => drop(last.env("KILL_AT", "staged").env("KILL_SKIP", "0")),
        _ if job.captures_changes() => drop(last.env("KILL_SKIP", "0")),
        // The sink prunes markers at the first commit of a process.
        "pruned" => {
            expect_kill(job, &mut killed_at("acked")).await;
            last.env("KILL_SKIP", "0").env("KILL_AT", "applied");
        }
        // The second commit goes to the control tables of another schema.
        "direct-sqlx-moved" => {
            expect_kill(job, killed_at("acked").env("KILL_SKIP", "0")).await;
            run(command().env("SCHEMA", "moved").env("COMMAND", "accept"));
            last.env("SCHEMA", "moved").env("KILL_SKIP", "0").env_remove("FIRST_START");
        }
        "replayed" => {
            run(&mut command());
            run(command().env("COMMAND", "rewind"));
        }
        "reset" => {
            expect_kill(job, killed_at("staged").env("KILL_SKIP", "0")).await;
            run(command().env("COMMAND", "reset"));
        }
        // One letter is delivered, and the redrive of the second is killed.
        "redrive" => {
            run(&mut command());
            let letters = job.published_text("rejects");
            for (file, letter) in ["first.jsonl", "second.jsonl"].into_iter().zip(letters.lines()) {
                fs::write(job.dir.join(file), letter).unwrap();
            }
            run(command().env_remove("REJECT").env("COMMAND", "redrive first.jsonl"));
            last.env_remove("REJECT").env("COMMAND", "redrive second.jsonl").env("KILL_SKIP", "0");
        }
        _ => {}
    }
    expect_kill(job, &mut last).await;
    if job.kind() == "hold" {
        expect_kill(job, command().env("COMMAND", "backup")).await;
    }
}

async fn expect_kill(job: &Job, command: &mut Command) {
    let mut process = Process::start(command);
    assert_eq!(process.wait().await.signal(), Some(9), "{} was not killed", job.name);
}
