//! Child processes of any release.

use std::{
    fs,
    path::Path,
    process::{Child, Command, ExitStatus},
};

use ratified_tests::poll;
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};

/// Runs a command that must succeed, and returns its standard output.
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub(crate) fn http() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().tls_certs_only([]).timeout(poll::PATIENCE).build().unwrap()
}

/// A process that is killed when dropped. Its log is printed if the test fails.
pub(crate) struct Process {
    child: Child,
    command: String,
    log: NamedTempFile,
}

impl Process {
    pub(crate) fn start(command: &mut Command) -> Self {
        let log = NamedTempFile::new().unwrap();
        Self { child: command.stderr(log.reopen().unwrap()).spawn().unwrap(), command: format!("{command:?}"), log }
    }

    pub(crate) async fn wait(&mut self) -> ExitStatus {
        poll::until_some("a process to exit", || self.child.try_wait().unwrap()).await
    }

    pub(crate) async fn succeeds(mut self) {
        assert!(self.wait().await.success(), "{} failed", self.command);
    }

    /// Stops the process gracefully.
    pub(crate) async fn stop(self) {
        ratified_servers::process::terminate(self.child.id());
        self.succeeds().await;
    }

    pub(crate) fn assert_running(&mut self) {
        assert_eq!(self.child.try_wait().unwrap(), None, "{} exited", self.command);
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log.path()).unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- {} ---\n{}", self.command, self.log());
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
        let dir = TempDir::new().unwrap();
        let port_file = dir.path().join("port");
        let mut process = Process::start(ratifyd(program, "serve", data, settings).arg("--port-file").arg(&port_file));
        let url = poll::until_some("the coordinator to listen", || {
            process.assert_running();
            fs::read_to_string(&port_file).ok().map(|address| format!("http://{}", address.trim()))
        })
        .await;
        let http = http();
        poll::until("the coordinator to be ready", || {
            process.assert_running();
            let response = http.get(format!("{url}/readyz")).send();
            async { response.await.ok()?.error_for_status().ok() }
        })
        .await;
        Self { process, http, url }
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
