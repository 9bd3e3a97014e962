//! The PostgreSQL store against a real server, always as an unprivileged role. This file holds the shared helpers.

mod access;
mod migration;
mod serving;
mod store;

use std::{
    net::SocketAddr,
    path::Path,
    process::{Command, Output},
};

use ratified_coordinator::Config;
use ratified_servers::{
    Postgres,
    launcher::Launcher,
    postgres::JOB_ROLE,
    process::{WAIT_TIMEOUT, wait_for},
};
use serde_json::json;
use tempfile::TempDir;

use crate::{
    backup::{call, txn},
    support::{Http, T1, T2, T3},
};

/// Starts a server with default settings, and creates a role that only owns the schema `ratifyd`.
fn start_postgres() -> Postgres {
    let postgres = Postgres::start_with(&[("max_prepared_transactions", "0")]);
    postgres.sql(&format!("CREATE ROLE {JOB_ROLE} LOGIN; CREATE SCHEMA ratifyd AUTHORIZATION {JOB_ROLE}"));
    postgres
}

fn url(address: SocketAddr) -> String {
    format!("postgresql://{JOB_ROLE}@{address}/postgres")
}

fn config(url: &str) -> Config {
    let mut config = Config::local("not-used");
    config.store = ratified_coordinator::StoreKind::Postgres;
    url.clone_into(&mut config.postgres.url);
    config
}

/// Returns a `ratifyd` command that is configured through environment variables, as in a container.
fn ratifyd(url: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ratifyd"));
    command.env_clear().env("RATIFIED_STORE", "postgres").env("RATIFIED_POSTGRES_URL", url);
    command.env("RATIFIED_LISTEN", "127.0.0.1:0").args(arguments);
    command
}

/// Runs a command, checks its exit code, and returns its stdout followed by its stderr.
#[track_caller]
fn run(command: &mut Command, code: i32) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    let printed = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert_eq!(status.code(), Some(code), "{printed}");
    printed
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// A running `ratifyd serve`. Dropping it kills it.
struct Process {
    launcher: Launcher,
    http: Http,
    _dir: TempDir,
}

impl Process {
    fn serve(url: &str) -> Self {
        Self::start(&mut ratifyd(url, &["serve"]))
    }

    fn start(command: &mut Command) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut launcher = Launcher::new(dir.path().join("log"));
        launcher.start(command.current_dir(dir.path())).unwrap();
        let http = Http::at(launcher.until_ready(WAIT_TIMEOUT).unwrap());
        assert!(!dir.path().join("ratified-data").exists());
        Self { launcher, http, _dir: dir }
    }

    fn until_logged(&self, message: &str) {
        wait_for(message, || self.launcher.log().contains(message).then_some(()));
    }

    /// Waits until the process exits with a storage failure, and returns its log.
    fn wait_for_failure(mut self) -> String {
        let status = wait_for("ratifyd to exit", || self.launcher.try_wait().unwrap());
        assert_eq!(status.code(), Some(3));
        self.launcher.log()
    }
}

/// Opens client `c`, commits T1, prepares T2 and leaves T3 open.
async fn fill(http: &Http) {
    assert_eq!(http.open("c").await.status, 200);
    for id in [T1, T2, T3] {
        assert_eq!(http.begin("c", id).await.status, 201);
    }
    call(http, "POST", &txn(T1, "/commit"), json!({"epoch": 1}), 200).await;
    call(http, "POST", &txn(T2, "/prepare"), json!({"epoch": 1}), 200).await;
}

/// Returns the states of T1, T2 and T3, with "unknown" for a transaction that cannot be read.
async fn states(http: &Http) -> Vec<String> {
    let mut states = Vec::new();
    for id in [T1, T2, T3] {
        states.push(http.get(&txn(id, "")).await.body["state"].as_str().unwrap_or("unknown").to_owned());
    }
    states
}

/// The states after [`fill`].
const FILLED: [&str; 3] = ["COMMITTED", "PREPARED", "OPEN"];
