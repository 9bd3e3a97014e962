//! Runs `ratifyd` as a child process, for tests that control its stderr or its resource limits.

use std::process::{Command, Stdio};

use ratified_servers::launcher::{Launcher, Signal};
use serde_json::Value;
use tempfile::TempDir;

const BINARY: &str = env!("CARGO_BIN_EXE_ratifyd");

/// A running `ratifyd serve` with a temporary data directory.
pub(crate) struct Process {
    launcher: Launcher,
    client: reqwest::Client,
    _dir: TempDir,
    pub(crate) address: std::net::SocketAddr,
}

impl Process {
    /// Starts the server and waits until it is ready. Each of `settings` is a `key=value` for `--set`.
    pub(crate) async fn start(settings: &[&str], flags: &[&str], stderr: impl Into<Stdio>) -> Self {
        Self::start_with(Command::new(BINARY), settings, flags, stderr).await
    }

    /// Like [`Self::start`], but first runs a shell command, such as `ulimit`, in the same process.
    pub(crate) async fn start_after(shell: &str, stderr: impl Into<Stdio>) -> Self {
        let mut command = Command::new("bash");
        command.args(["-c", &format!("{shell}; exec \"$0\" \"$@\""), BINARY]);
        Self::start_with(command, &[], &[], stderr).await
    }

    async fn start_with(mut command: Command, settings: &[&str], flags: &[&str], stderr: impl Into<Stdio>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        command.args(["serve", "--listen", "127.0.0.1:0", "--data-dir"]).arg(dir.path().join("data"));
        command.args(flags);
        for setting in settings {
            command.args(["--set", setting]);
        }
        let mut launcher = Launcher::new(dir.path().join("log"));
        launcher.prepare(&mut command).unwrap();
        launcher.spawn(command.stderr(stderr)).unwrap();
        let address = launcher.until_listening().unwrap();
        let process = Self { launcher, client: ratified_servers::http::client().build().unwrap(), _dir: dir, address };
        while process.send("GET", "/readyz", None).await.0 != 200 {}
        process
    }

    /// Sends a request, and returns the response's status and body.
    pub(crate) async fn send(&self, method: &str, path: &str, body: Option<Value>) -> (u16, String) {
        let method = reqwest::Method::from_bytes(method.as_bytes()).unwrap();
        let mut request = self.client.request(method, format!("http://{}{path}", self.address));
        if let Some(body) = body {
            request = request.json(&body);
        }
        let response = request.send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    }

    /// Sends a POST, and returns the status.
    pub(crate) async fn post(&self, path: &str, body: Value) -> u16 {
        self.send("POST", path, Some(body)).await.0
    }

    /// Opens client `c` at epoch 1.
    pub(crate) async fn open(&self) {
        let body = serde_json::json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        assert_eq!(self.post("/v1/clients/c/open", body).await, 200);
    }

    /// Returns the value of one series in `/metrics`.
    pub(crate) async fn metric(&self, name: &str) -> u64 {
        let (_, text) = self.send("GET", "/metrics", None).await;
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("{name} is not in\n{text}")).parse().unwrap()
    }

    pub(crate) fn id(&self) -> u32 {
        self.launcher.id().unwrap()
    }

    pub(crate) fn terminate(&self) {
        self.launcher.signal(Signal::TERM);
    }

    /// Waits for the process to exit and returns its exit code, or `None` if a signal killed it.
    pub(crate) fn wait(mut self) -> Option<i32> {
        self.launcher.wait().unwrap().code()
    }
}
