//! Apicurio Registry with Confluent's Python client, and a proxy that adds TLS, credentials and outages.

use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    Authority,
    process::{reserved_port, wait_for},
    program::{target, text},
    python,
};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/registry");
const API: &str = "/apis/ccompat/v6";

#[derive(Debug)]
struct Server {
    child: Child,
    port: u16,
    dir: TempDir,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// An empty Schema Registry that stops when it is dropped.
#[derive(Debug)]
pub struct Registry(Server);

impl Registry {
    /// Starts it, after fetching it into the target directory if necessary.
    ///
    /// # Panics
    /// If it cannot be installed or started.
    pub fn start() -> Self {
        let home = target().join("registry");
        let is_installed = Command::new(format!("{SCRIPTS}/fetch")).arg(&home).status().unwrap().success();
        assert!(is_installed, "cannot install Apicurio Registry; it needs JDK 17 and Maven");
        let dir = tempfile::tempdir().unwrap();
        let port = reserved_port();
        let log = dir.path().join("log");
        let mut java = Command::new("java");
        java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m", "-Dregistry.enable.sentry=false"]);
        java.args(["-Dquarkus.http.host=127.0.0.1", &format!("-Dquarkus.http.port={port}")]);
        java.arg(format!("-Djava.io.tmpdir={}", dir.path().display())).arg("-jar").arg(home.join("registry.jar"));
        let child = java.current_dir(&dir).stdout(File::create(&log).unwrap()).spawn().expect("Java is installed");
        let server = Server { child, port, dir };
        wait_for("the registry to start", || fs::read_to_string(&log).unwrap().contains("Listening on").then_some(()));
        Self(server)
    }

    /// The URL of its Confluent-compatible API.
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}{API}", self.0.port)
    }

    /// Runs `register`, `produce` or `consume` of `registry/confluent.py`.
    ///
    /// # Panics
    /// If that fails.
    pub fn confluent(&self, action: &str, request: &Value) -> Value {
        let mut command = Command::new(python());
        command.args([&format!("{SCRIPTS}/confluent.py"), action, &self.url()]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(request.to_string().as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Starts a proxy that accepts `user:secret` and the bearer token `token`.
    ///
    /// # Panics
    /// If it does not start.
    pub fn gateway(&self) -> Gateway {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::new("registry");
        let identity = authority.issue(dir.path(), "gateway", &["127.0.0.1"]);
        authority.write(&dir.path().join("ca.pem"));
        let mut command = Command::new(python());
        command.arg(format!("{SCRIPTS}/gateway.py")).arg(dir.path()).arg(format!("127.0.0.1:{}", self.0.port));
        command.args([identity.certificate, identity.key]).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().unwrap();
        let mut port = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut port).unwrap();
        Gateway(Server { child, port: port.trim().parse().unwrap(), dir })
    }
}

/// A proxy in front of a [`Registry`].
#[derive(Debug)]
pub struct Gateway(Server);

impl Gateway {
    /// The registry's URL through the proxy.
    pub fn url(&self) -> String {
        format!("https://127.0.0.1:{}{API}", self.0.port)
    }

    /// The authority that has signed its certificate.
    pub fn ca_file(&self) -> PathBuf {
        self.0.dir.path().join("ca.pem")
    }

    /// Responds with this status from now on, or not at all for 0. `None` ends the outage.
    ///
    /// # Panics
    /// If its directory is gone.
    pub fn fail_with(&self, status: Option<u16>) {
        fs::write(self.0.dir.path().join("status"), status.map(|status| status.to_string()).unwrap_or_default())
            .unwrap();
    }

    /// Returns the number of requests that the proxy has failed during outages.
    pub fn refused(&self) -> usize {
        fs::read_to_string(self.0.dir.path().join("refused")).map_or(0, |lines| lines.lines().count())
    }
}
