//! Runs a local etcd cluster, from the distribution's packages (Debian: `etcd-server` and `etcd-client`).

mod operator;
mod security;

use std::{
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::process::{http_status, reserved_port, signal, wait_for};

/// How many times to try new ports, because another process may take one before etcd binds it.
const PORT_ATTEMPTS: u32 = 5;
const CERTIFICATE: &str = "server.crt";
const KEY: &str = "server.key";
/// The delay before retrying a failed `etcdctl` command. Each attempt starts a process, so it is not free.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A cluster whose members can be killed, paused, and restarted on the same data and ports. By default it has no
/// authentication. Dropping it kills the members, and prints their log if the test has failed.
#[derive(Debug)]
pub struct Etcd {
    dir: TempDir,
    /// Additional arguments for each member.
    arguments: Vec<String>,
    /// The certificates and credentials that `etcdctl` needs.
    ctl_arguments: Vec<String>,
    /// The certificates and credentials that a coordinator needs, as `key=value`.
    settings: Vec<String>,
    /// If set, a terminal's Ctrl-C does not reach the members.
    has_own_process_groups: bool,
    members: Vec<Member>,
}

#[derive(Debug)]
struct Member {
    name: String,
    /// The client port, the peer port and the health check port.
    ports: [u16; 3],
    /// Part of the data directory's name. Increasing it gives the member an empty disk.
    disk_number: u32,
    /// Whether it starts with `--initial-cluster-state existing`.
    joins_existing_cluster: bool,
    /// `None` while the member is down.
    child: Option<Child>,
}

impl Member {
    fn client(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports[0]))
    }

    fn health(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports[2]))
    }

    fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.ports[1])
    }

    fn data(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{}-{}", self.name, self.disk_number))
    }

    fn id(&self) -> u32 {
        self.child.as_ref().expect("the member runs").id()
    }
}

impl Etcd {
    /// Returns whether `etcd` and `etcdctl` are installed.
    pub fn is_installed() -> bool {
        ["etcd", "etcdctl"].iter().all(|program| Command::new(program).arg("--help").output().is_ok())
    }

    /// Starts an empty cluster with this many members.
    ///
    /// # Panics
    /// When etcd is not installed, or does not start.
    pub fn start(members: usize) -> Self {
        Self::start_with(members, &[])
    }

    /// Starts an empty cluster whose members get additional arguments, such as `--quota-backend-bytes=2097152`.
    ///
    /// # Panics
    /// When etcd is not installed, or does not start.
    pub fn start_with(members: usize, arguments: &[&str]) -> Self {
        Self::without_members(arguments).start_new(members)
    }

    /// Like [`Etcd::start_with`], but Ctrl-C does not reach the members. This is for a program that still needs etcd
    /// after an interrupt, and then stops it by dropping the cluster.
    ///
    /// # Panics
    /// When etcd is not installed, or does not start.
    pub fn start_detached(members: usize, arguments: &[&str]) -> Self {
        let mut etcd = Self::without_members(arguments);
        etcd.has_own_process_groups = true;
        etcd.start_new(members)
    }

    /// Starts an empty cluster that serves clients over TLS. See [`Etcd::certificate`].
    ///
    /// # Panics
    /// When etcd is not installed, or does not start.
    pub fn start_with_tls(members: usize) -> Self {
        let mut etcd = Self::without_members(&[]);
        let mut command = Command::new("openssl");
        command.args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]);
        command.args(["-subj", "/CN=127.0.0.1", "-addext", "subjectAltName=IP:127.0.0.1", "-days", "2"]);
        command.args(["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", KEY, "-out", CERTIFICATE]);
        let dir = etcd.dir.path();
        output_of(command.current_dir(dir)).unwrap();
        let arguments = [("cert", CERTIFICATE), ("key", KEY)];
        etcd.arguments = arguments.map(|(kind, file)| format!("--{kind}-file={}", dir.join(file).display())).into();
        etcd.start_new(members)
    }

    /// Creates the cluster's directory, and starts nothing.
    fn without_members(arguments: &[&str]) -> Self {
        let dir = tempfile::Builder::new().prefix("ratified-etcd-").tempdir().unwrap();
        let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        Self {
            dir,
            arguments,
            ctl_arguments: Vec::new(),
            settings: Vec::new(),
            has_own_process_groups: false,
            members: Vec::new(),
        }
    }

    fn start_new(mut self, members: usize) -> Self {
        assert!(Self::is_installed(), "etcd is not installed: apt-get install etcd-server etcd-client");
        for attempt in 0..PORT_ATTEMPTS {
            let new_member = |number| Member {
                name: format!("m{number}"),
                ports: [reserved_port(), reserved_port(), reserved_port()],
                disk_number: attempt,
                joins_existing_cluster: false,
                child: None,
            };
            self.members = (0..members).map(new_member).collect();
            if self.start_all() {
                return self;
            }
        }
        panic!("etcd did not start\n{}", self.log());
    }

    /// Returns a member's client address, which stays the same across restarts.
    pub fn address(&self, member: usize) -> SocketAddr {
        self.members[member].client()
    }

    /// Returns the client URLs of all members, joined by commas.
    pub fn endpoints(&self) -> String {
        let urls: Vec<_> = self.members.iter().map(|member| self.client_url(member)).collect();
        urls.join(",")
    }

    /// Returns the PEM file of the self-signed certificate that [`Etcd::start_with_tls`] creates.
    pub fn certificate(&self) -> PathBuf {
        self.dir.path().join(CERTIFICATE)
    }

    /// Kills a member with SIGKILL.
    ///
    /// # Panics
    /// When the member is not running.
    pub fn kill(&mut self, member: usize) {
        let mut child = self.members[member].child.take().expect("the member runs");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Restarts a member on its data, and waits until it is healthy. That needs a running majority.
    ///
    /// # Panics
    /// When the member is already running, or does not start.
    pub fn start_again(&mut self, member: usize) {
        self.launch(member);
        self.wait_until_healthy(member);
    }

    /// Restarts a member on its data without waiting. Use it when several members must start to form a majority.
    ///
    /// # Panics
    /// When the member is already running.
    pub fn launch(&mut self, member: usize) {
        assert!(self.members[member].child.is_none(), "the member is already running");
        self.members[member].child = Some(self.spawn(member));
    }

    /// Waits until a member passes its health check.
    ///
    /// # Panics
    /// When the member exits, or the wait times out.
    pub fn wait_until_healthy(&mut self, member: usize) {
        assert!(self.becomes_healthy(member), "the member exited while starting\n{}", self.log());
    }

    /// Freezes a member with SIGSTOP. Its connections stay open.
    ///
    /// # Panics
    /// When the member is not running.
    pub fn pause(&self, member: usize) {
        let id = self.members[member].id();
        signal(id, Signal::STOP);
        // On a busy machine, the member's threads can serve another request before the signal stops them.
        wait_for("the member to stop", || (!has_running_thread(id)).then_some(()));
    }

    /// Resumes a paused member with SIGCONT.
    ///
    /// # Panics
    /// When the member is not running.
    pub fn resume(&self, member: usize) {
        signal(self.members[member].id(), Signal::CONT);
    }

    /// Returns the first member that reports being the leader, if any.
    pub fn leader(&self) -> Option<usize> {
        (0..self.members.len()).find(|&member| {
            // The columns are: endpoint, id, version, size, is leader, ...
            let output = self.try_ctl_at(&[member], &["endpoint", "status", "--command-timeout=2s"]);
            output.is_ok_and(|line| line.split(", ").nth(4) == Some("true"))
        })
    }

    /// Runs `etcdctl` with all members as its endpoints, and returns its output.
    ///
    /// # Panics
    /// When it fails.
    pub fn ctl(&self, arguments: &[&str]) -> String {
        self.try_ctl(arguments).unwrap_or_else(|error| panic!("etcdctl {arguments:?}: {error}"))
    }

    /// Like [`Etcd::ctl`], but returns a failure.
    ///
    /// # Errors
    /// The stderr of `etcdctl`.
    pub fn try_ctl(&self, arguments: &[&str]) -> Result<String, String> {
        self.try_ctl_at(&self.all_members(), arguments)
    }

    /// Runs `etcdctl` with these members as its endpoints, and returns its output.
    ///
    /// # Errors
    /// The stderr of `etcdctl`.
    pub fn try_ctl_at(&self, members: &[usize], arguments: &[&str]) -> Result<String, String> {
        output_of(&mut self.ctl_command(members, arguments))
    }

    /// Retries an `etcdctl` command until it succeeds.
    fn ctl_until_ok(&self, members: &[usize], arguments: &[&str]) -> String {
        wait_for(&format!("etcdctl {arguments:?}"), || self.try_ctl_at(members, arguments).ok().or_else(retry_later))
    }

    fn ctl_command(&self, members: &[usize], arguments: &[&str]) -> Command {
        let urls: Vec<_> = members.iter().map(|&member| self.client_url(&self.members[member])).collect();
        let mut command = Command::new("etcdctl");
        command.arg(format!("--endpoints={}", urls.join(","))).args(arguments).env("ETCDCTL_API", "3");
        command.args(&self.ctl_arguments);
        command
    }

    fn all_members(&self) -> Vec<usize> {
        (0..self.members.len()).collect()
    }

    /// Returns the log that all members share.
    pub fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Returns the installed version of etcd.
    ///
    /// # Panics
    /// When it is not installed.
    pub fn version() -> String {
        let output = output_of(Command::new("etcd").arg("--version")).unwrap();
        let number = output.lines().next().and_then(|line| line.strip_prefix("etcd Version: "));
        number.unwrap_or_else(|| panic!("no version in the output of etcd --version: {output}")).to_owned()
    }

    /// Returns the scheme of the client URLs.
    pub fn scheme(&self) -> &'static str {
        if self.arguments.iter().any(|argument| argument.starts_with("--cert-file")) { "https" } else { "http" }
    }

    fn client_url(&self, member: &Member) -> String {
        format!("{}://{}", self.scheme(), member.client())
    }

    /// Starts all members, and returns whether they became healthy. Kills them if not.
    fn start_all(&mut self) -> bool {
        for member in 0..self.members.len() {
            self.launch(member);
        }
        let healthy = (0..self.members.len()).all(|member| self.becomes_healthy(member));
        if !healthy {
            self.kill_all();
        }
        healthy
    }

    /// Waits until the member is healthy. Returns `false` if it exits instead.
    fn becomes_healthy(&mut self, member: usize) -> bool {
        let healthy = wait_for("etcd to become healthy", || match self.is_running(member) {
            false => Some(false),
            true => self.is_healthy(member).then_some(true),
        });
        if !healthy {
            self.members[member].child = None;
        }
        healthy
    }

    /// Returns whether a started member has not exited.
    fn is_running(&mut self, member: usize) -> bool {
        let child = self.members[member].child.as_mut().expect("the member was started");
        child.try_wait().unwrap().is_none()
    }

    /// Returns whether the member serves requests, and no member has raised an alarm.
    fn is_healthy(&self, member: usize) -> bool {
        http_status(self.members[member].health(), "GET", "/health") == Some(200)
    }

    fn spawn(&self, number: usize) -> Child {
        let member = &self.members[number];
        let log = File::options().create(true).append(true).open(self.dir.path().join("log")).unwrap();
        let client_url = self.client_url(member);
        let peer_url = member.peer_url();
        let mut command = Command::new("etcd");
        command.args(["--name", &member.name, "--data-dir"]).arg(member.data(self.dir.path()));
        command.args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url]);
        command.args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url]);
        command.arg(format!("--listen-metrics-urls=http://{}", member.health()));
        command.args(["--initial-cluster", &self.initial_cluster()]);
        command.args(["--initial-cluster-state", if member.joins_existing_cluster { "existing" } else { "new" }]);
        command.args(["--logger=zap", "--log-level=warn", "--bcrypt-cost=4"]);
        command.args(&self.arguments).current_dir(self.dir.path());
        if self.has_own_process_groups {
            command.process_group(0);
        }
        let output = log.try_clone().unwrap();
        command.stdin(Stdio::null()).stdout(output).stderr(log).spawn().unwrap()
    }

    fn initial_cluster(&self) -> String {
        let members: Vec<_> = self.members.iter().map(|m| format!("{}={}", m.name, m.peer_url())).collect();
        members.join(",")
    }

    fn kill_all(&mut self) {
        for mut child in self.members.iter_mut().filter_map(|member| member.child.take()) {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.kill_all();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<_> = log.lines().collect();
            eprintln!("--- log of etcd ---\n{}", lines[lines.len().saturating_sub(60)..].join("\n"));
        }
    }
}

/// Sleeps and returns `None`, which makes [`wait_for`] try again.
fn retry_later<T>() -> Option<T> {
    thread::sleep(RETRY_DELAY);
    None
}

/// Runs a command, and returns its stdout on success or its stderr on failure. Its stdin is closed by default.
fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|e| e.to_string())?;
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).trim_end().to_owned();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Returns whether a thread of the process has neither stopped nor ended. Without `/proc`, returns `false`.
fn has_running_thread(id: u32) -> bool {
    let Ok(threads) = fs::read_dir(format!("/proc/{id}/task")) else { return false };
    threads.flatten().any(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows the thread's name, which is in parentheses.
        stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['R', 'S', 'D']))
    })
}
