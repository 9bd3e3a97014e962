//! Runs a coordinator as a child process: starts it, waits for it, signals it and restarts it.
//!
//! The caller builds the command, because the program may be `ratifyd` of any release, or a test program that embeds a
//! coordinator.

use std::{
    error::Error,
    fmt,
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{Child, Command, ExitStatus},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

pub use rustix::process::Signal;

use crate::process::{POLL_INTERVAL, WAIT_TIMEOUT, http_status, signal};

/// How much of the log a failed test prints.
const LOG_LINES: usize = 200;

/// The current address of a coordinator. Clones follow it across restarts.
#[derive(Debug, Clone, Default)]
pub struct Address(Arc<Mutex<Option<SocketAddr>>>);

impl Address {
    /// An address that does not change.
    pub fn fixed(address: SocketAddr) -> Self {
        Self(Arc::new(Mutex::new(Some(address))))
    }

    /// `None` while the coordinator is down.
    pub fn current(&self) -> Option<SocketAddr> {
        *self.0.lock().unwrap()
    }

    fn set(&self, address: Option<SocketAddr>) {
        *self.0.lock().unwrap() = address;
    }
}

/// Why a coordinator did not start.
#[derive(Debug)]
pub enum LaunchError {
    /// The process could not be spawned or waited for.
    Io(io::Error),
    /// The process exited.
    Exited(ExitStatus),
    /// The process still runs, but did not finish starting in time.
    TimedOut,
}

impl fmt::Display for LaunchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => write!(f, "cannot run the coordinator: {error}"),
            Self::Exited(status) => write!(f, "the coordinator exited while starting, with {status}"),
            Self::TimedOut => f.write_str("timed out waiting for the coordinator to start"),
        }
    }
}

impl Error for LaunchError {}

impl From<io::Error> for LaunchError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// Runs one process at a time. Dropping it kills the process, and prints the end of the log if the test has failed.
#[derive(Debug)]
pub struct Launcher {
    log: PathBuf,
    /// Without one, the process reports its address in a port file next to the log.
    fixed_address: Option<SocketAddr>,
    address: Address,
    state: State,
}

#[derive(Debug)]
enum State {
    NeverStarted,
    Running(Child),
    Exited(ExitStatus),
}

impl Launcher {
    /// A launcher for processes that take `--port-file`. Every start appends to `log`, which must be an absolute path.
    pub fn new(log: PathBuf) -> Self {
        Self { log, fixed_address: None, address: Address::default(), state: State::NeverStarted }
    }

    /// A launcher for processes that the caller configures to listen at `address`.
    pub fn at(address: SocketAddr, log: PathBuf) -> Self {
        Self { log, fixed_address: Some(address), address: Address::default(), state: State::NeverStarted }
    }

    /// Prepares and spawns a `serve` command, and waits until it listens. Its store may still be loading.
    pub fn start(&mut self, command: &mut Command) -> Result<SocketAddr, LaunchError> {
        self.prepare(command)?;
        self.spawn(command)?;
        self.until_listening()
    }

    /// Sends the stderr of a `serve` command to the log, and adds `--port-file` unless the address is fixed.
    pub fn prepare(&self, command: &mut Command) -> io::Result<()> {
        if self.fixed_address.is_none() {
            command.arg("--port-file").arg(self.port_file());
        }
        command.stderr(self.open_log()?);
        Ok(())
    }

    /// Opens the log for appending.
    pub fn open_log(&self) -> io::Result<File> {
        File::options().create(true).append(true).open(&self.log)
    }

    /// Spawns the command unchanged, without waiting. Fails while the previous process runs.
    pub fn spawn(&mut self, command: &mut Command) -> io::Result<()> {
        self.try_wait()?;
        if let Some(id) = self.id() {
            return Err(io::Error::other(format!("the previous process {id} still runs")));
        }
        // The file is missing at the first start.
        let _ = fs::remove_file(self.port_file());
        self.state = State::Running(command.spawn()?);
        Ok(())
    }

    /// The address, once the process has reported it. A fixed address is returned at once.
    pub fn poll_listening(&mut self) -> Result<Option<SocketAddr>, LaunchError> {
        // Checked first, so that a process that reports its address and then exits counts as started.
        let exit = self.try_wait()?;
        let address = self.fixed_address.or_else(|| self.read_port_file());
        match exit {
            Some(status) if address.is_none() => return Err(LaunchError::Exited(status)),
            Some(_) => {}
            None => self.address.set(address),
        }
        Ok(address)
    }

    /// The address, once `/readyz` succeeds over plain HTTP.
    pub fn poll_ready(&mut self) -> Result<Option<SocketAddr>, LaunchError> {
        if let Some(status) = self.try_wait()? {
            return Err(LaunchError::Exited(status));
        }
        Ok(self.poll_listening()?.filter(|address| http_status(*address, "GET", "/readyz") == Some(200)))
    }

    /// Blocks until [`poll_listening`](Self::poll_listening) returns the address.
    pub fn until_listening(&mut self) -> Result<SocketAddr, LaunchError> {
        self.until(WAIT_TIMEOUT, Self::poll_listening)
    }

    /// Blocks until [`poll_ready`](Self::poll_ready) returns the address.
    pub fn until_ready(&mut self, timeout: Duration) -> Result<SocketAddr, LaunchError> {
        self.until(timeout, Self::poll_ready)
    }

    /// The address, which follows restarts.
    pub fn address(&self) -> Address {
        self.address.clone()
    }

    /// The process id, until the exit of the process has been observed.
    pub fn id(&self) -> Option<u32> {
        if let State::Running(child) = &self.state { Some(child.id()) } else { None }
    }

    /// Sends a signal, unless the process has exited.
    pub fn signal(&self, to_send: Signal) {
        if let Some(id) = self.id() {
            signal(id, to_send);
        }
    }

    /// The exit status of the last process. `None` while it runs, and before the first start.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        self.reap(Child::try_wait)
    }

    /// Blocks until the process exits.
    pub fn wait(&mut self) -> io::Result<ExitStatus> {
        self.reap(|child| child.wait().map(Some))?.ok_or_else(|| io::Error::other("no process was started"))
    }

    /// Sends SIGKILL and waits. The status shows whether the process had already exited by itself.
    pub fn kill(&mut self) -> io::Result<ExitStatus> {
        self.signal(Signal::KILL);
        self.wait()
    }

    /// The stderr of all starts so far.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The last lines of the log.
    pub fn log_tail(&self, count: usize) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    fn reap(&mut self, wait: fn(&mut Child) -> io::Result<Option<ExitStatus>>) -> io::Result<Option<ExitStatus>> {
        if let State::Running(child) = &mut self.state
            && let Some(status) = wait(child)?
        {
            self.state = State::Exited(status);
            self.address.set(None);
        }
        Ok(if let State::Exited(status) = self.state { Some(status) } else { None })
    }

    fn until(
        &mut self,
        timeout: Duration,
        poll: fn(&mut Self) -> Result<Option<SocketAddr>, LaunchError>,
    ) -> Result<SocketAddr, LaunchError> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            if let Some(address) = poll(self)? {
                return Ok(address);
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(LaunchError::TimedOut)
    }

    fn port_file(&self) -> PathBuf {
        self.log.with_extension("port")
    }

    /// The first line is an address, or only a port.
    fn read_port_file(&self) -> Option<SocketAddr> {
        let text = fs::read_to_string(self.port_file()).ok()?;
        let line = text.lines().next()?;
        line.parse().ok().or_else(|| Some((Ipv4Addr::LOCALHOST, line.parse().ok()?).into()))
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        let _ = self.kill();
        if thread::panicking() {
            eprintln!("--- {} ---\n{}", self.log.display(), self.log_tail(LOG_LINES));
        }
    }
}
