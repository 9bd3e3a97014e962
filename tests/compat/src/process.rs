//! Child processes of any release.

use std::{
    fs,
    path::Path,
    process::{Command, ExitStatus},
};

use ratified_servers::launcher::{Launcher, Signal};
use ratified_tests::poll;
use serde_json::Value;
use tempfile::TempDir;

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) fn http() -> reqwest::Client {
    ratified_servers::http::client().timeout(poll::WAIT_TIMEOUT).build().unwrap()
}

/// A process that is killed when dropped. Its log is printed if the test fails.
pub(crate) struct Process {
    launcher: Launcher,
    command: String,
    _dir: TempDir,
}

impl Process {
    pub(crate) fn start(command: &mut Command) -> Self {
        Self::start_with(command, |launcher, command| {
            command.stdout(launcher.open_log().unwrap()).stderr(launcher.open_log().unwrap());
        })
    }

    fn start_with(command: &mut Command, prepare: fn(&Launcher, &mut Command)) -> Self {
        let dir = TempDir::new().unwrap();
        let mut launcher = Launcher::new(dir.path().join("log"));
        prepare(&launcher, command);
        launcher.spawn(command).unwrap();
        Self { launcher, command: format!("{command:?}"), _dir: dir }
    }

    pub(crate) async fn wait(&mut self) -> ExitStatus {
        poll::until_some("a process to exit", || self.launcher.try_wait().unwrap()).await
    }

    pub(crate) async fn succeeds(mut self) {
        assert!(self.wait().await.success(), "{} failed", self.command);
    }

    /// Stops the process gracefully.
    pub(crate) async fn stop(self) {
        self.launcher.signal(Signal::TERM);
        self.succeeds().await;
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.launcher.signal(signal);
    }

    /// Waits until the process has stopped itself with SIGSTOP.
    pub(crate) async fn until_frozen(&mut self) {
        let status = format!("/proc/{}/status", self.launcher.id().unwrap());
        poll::until_some("a process to freeze", || {
            self.assert_running();
            fs::read_to_string(&status).unwrap().contains("State:\tT").then_some(())
        })
        .await;
    }

    pub(crate) fn has_exited(&mut self) -> bool {
        self.launcher.try_wait().unwrap().is_some()
    }

    pub(crate) fn assert_running(&mut self) {
        assert_eq!(self.launcher.try_wait().unwrap(), None, "{} exited", self.command);
    }

    pub(crate) fn log(&self) -> String {
        self.launcher.log()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The launcher prints the log next.
        if std::thread::panicking() {
            eprintln!("--- {} ---", self.command);
        }
    }
}

/// A `ratifyd` subcommand with a data directory and `KEY=VALUE` settings.
pub(crate) fn ratifyd(program: &Path, subcommand: &str, data: &Path, settings: &[String]) -> Command {
    let mut command = Command::new(program);
    command.arg(subcommand).arg("--data-dir").arg(data).env("RATIFIED_LISTEN", "127.0.0.1:0").env("RUST_LOG", "warn");
    command.args(settings.iter().flat_map(|setting| ["--set", setting]));
    command
}

/// A running coordinator.
pub(crate) struct Coordinator {
    process: Process,
    http: reqwest::Client,
    pub(crate) url: String,
}

impl Coordinator {
    pub(crate) async fn start(program: &Path, data: &Path, settings: &[String]) -> Self {
        let mut command = ratifyd(program, "serve", data, settings);
        let mut process = Process::start_with(&mut command, |launcher, command| launcher.prepare(command).unwrap());
        let address = poll::until_some("the coordinator to be ready", || process.launcher.poll_ready().unwrap()).await;
        Self { process, http: http(), url: format!("http://{address}") }
    }

    /// Stops the coordinator gracefully.
    pub(crate) async fn stop(self) {
        self.process.stop().await;
    }

    /// Sends a request that must succeed, retrying while a partition is unavailable.
    pub(crate) async fn send(&self, method: &str, path: &str, body: Option<Value>) -> reqwest::Response {
        let response = poll::until(path, || async {
            let mut request = self.http.request(method.parse().unwrap(), format!("{}{path}", self.url));
            if let Some(body) = &body {
                request = request.json(body);
            }
            Some(request.send().await.unwrap()).filter(|response| response.status() != 503)
        })
        .await;
        assert!(response.status().is_success(), "{method} {path}: {:?}", response.text().await);
        response
    }

    pub(crate) async fn get(&self, path: &str) -> Value {
        self.send("GET", path, None).await.json().await.unwrap()
    }

    pub(crate) async fn post(&self, path: &str, body: Value) {
        self.send("POST", path, Some(body)).await;
    }
}
