//! Runs the coordinator, `ratifyd`, as a child process with its own temporary directory and port.

use std::{
    env, fs,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};

pub use ratified_servers::launcher::Address;
use ratified_servers::launcher::{Launcher, Signal};
use tempfile::TempDir;

use crate::{binary, config::Config, poll, process_wrapper::ProcessWrapper, raw::Raw, tally};

/// If this environment variable holds a PostgreSQL URL, each coordinator stores its data in its own schema there.
pub const POSTGRES_URL: &str = "TEST_STORE_POSTGRES_URL";

/// A coordinator that a test can kill and restart on the same data.
///
/// Dropping it kills the process. If the test fails, the process's stderr is printed.
#[derive(Debug)]
pub struct Ratifyd {
    // Dropped before the directory, which holds its log.
    launcher: Launcher,
    dir: TempDir,
    around: ProcessWrapper,
}

impl Ratifyd {
    /// Starts a coordinator with an empty store, and waits until it is ready.
    ///
    /// # Panics
    /// If it does not become ready.
    pub async fn start(config: Config) -> Self {
        let mut ratifyd = Self::stopped(&config);
        ratifyd.start_again().await;
        ratifyd
    }

    /// Creates a coordinator's directory and configuration file, without starting the process.
    ///
    /// # Panics
    /// If the directory cannot be created.
    pub fn stopped(config: &Config) -> Self {
        let dir = tempfile::Builder::new().prefix("ratified-").tempdir().unwrap();
        let ratifyd =
            Self { launcher: Launcher::new(dir.path().join("ratifyd.log")), dir, around: ProcessWrapper::none() };
        ratifyd.configure(config);
        ratifyd
    }

    /// Replaces the configuration file for the next start.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn configure(&self, config: &Config) {
        fs::write(self.config_file(), config.to_toml()).unwrap();
    }

    /// Sets the wrapper, such as strace or libfiu, under which later starts run the process.
    pub fn run_inside(&mut self, around: ProcessWrapper) {
        self.around = around;
    }

    /// Starts the process on its existing data, and waits until it is ready.
    ///
    /// # Panics
    /// If the process is already running, exits, or does not become ready.
    pub async fn start_again(&mut self) {
        self.spawn();
        self.until_listening().await;
        self.until_ready().await;
    }

    /// Waits until the spawned process listens on its port.
    ///
    /// # Panics
    /// If the process exits, or the wait times out.
    pub async fn until_listening(&mut self) {
        poll::until_some("the port file of ratifyd", || self.launcher.poll_listening().unwrap()).await;
    }

    /// Waits until the process has loaded its store.
    ///
    /// # Panics
    /// If the process exits, or the wait times out.
    pub async fn until_ready(&mut self) {
        if let Some(status) = self.until_ready_or_exited().await {
            panic!("ratifyd exited instead of becoming ready: {status}");
        }
    }

    /// Starts the process without waiting for it.
    ///
    /// # Panics
    /// If the process is already running or cannot be started.
    pub fn spawn(&mut self) {
        self.launcher.spawn(&mut self.command()).unwrap();
    }

    /// Returns the command that runs a coordinator on this directory.
    ///
    /// # Panics
    /// If the log file cannot be opened.
    pub fn command(&self) -> Command {
        let mut command = self.around.command(binary::ratifyd());
        command
            .args(["serve", "--config"])
            .arg(self.config_file())
            .arg("--data-dir")
            .arg(self.data_dir())
            .args(["--listen", "127.0.0.1:0"])
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        if let Some(url) = env::var_os(POSTGRES_URL) {
            command.env("RATIFIED_STORE", "postgres").env("RATIFIED_POSTGRES_URL", url);
            command.env("RATIFIED_POSTGRES_SCHEMA", self.dir.path().file_name().unwrap());
        }
        self.launcher.prepare(&mut command).unwrap();
        command
    }

    /// Returns an HTTP client that follows the coordinator to its new port after each restart.
    pub fn raw(&self) -> Raw {
        Raw::new(self.address())
    }

    /// Returns the coordinator's address, which each restart updates.
    pub fn address(&self) -> Address {
        self.launcher.address()
    }

    /// Returns the coordinator's base URL, which is valid until the next restart.
    ///
    /// # Panics
    /// If the process is not running.
    pub fn url(&self) -> String {
        format!("http://{}", self.address().current().expect("ratifyd is not running"))
    }

    /// Replaces the data directory with a copy of the directory `backup`.
    ///
    /// # Panics
    /// If the process is running, or on an I/O error.
    pub fn restore(&self, backup: &Path) {
        assert!(self.launcher.id().is_none(), "stop ratifyd before a restore");
        let _ = fs::remove_dir_all(self.data_dir());
        copy_dir(backup, &self.data_dir());
    }

    /// Returns the directory of the store.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns a directory for the test's own files, such as traces. It is deleted when `self` is dropped.
    pub fn scratch_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the process id.
    ///
    /// # Panics
    /// If the process is not running.
    pub fn pid(&self) -> u32 {
        self.launcher.id().expect("ratifyd is not running")
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Panics
    /// If the process was not started, or has already exited.
    pub fn kill(&mut self) {
        self.assert_started();
        let status = self.launcher.kill().unwrap();
        assert_eq!(status.signal(), Some(Signal::KILL.as_raw()), "ratifyd exited before it was killed: {status}");
        tally::fault("SIGKILL coordinator");
    }

    /// Kills the process with SIGKILL, and restarts it.
    pub async fn crash(&mut self) {
        self.kill();
        self.start_again().await;
    }

    /// Waits until the spawned process is ready or has exited. Returns the exit status, or `None` if it is ready.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn until_ready_or_exited(&mut self) -> Option<ExitStatus> {
        self.assert_started();
        let raw = self.raw();
        let deadline = Instant::now() + poll::WAIT_TIMEOUT;
        loop {
            assert!(Instant::now() < deadline, "ratifyd neither became ready nor exited");
            // Updates the address. An exit is reported below.
            let _ = self.launcher.poll_listening();
            if let Some(status) = self.launcher.try_wait().unwrap() {
                return Some(status);
            }
            if raw.try_call("GET", "/readyz", None).await.is_ok_and(|reply| reply.status == 200) {
                return None;
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Sends SIGTERM, and waits until the process exits.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_for_exit().await
    }

    /// Waits until the process exits.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        self.assert_started();
        poll::until_some("ratifyd to exit", || self.launcher.try_wait().unwrap()).await
    }

    /// Sends a signal, such as `STOP` to suspend the process or `CONT` to resume it.
    ///
    /// # Panics
    /// If the process is not running.
    pub fn signal(&self, signal: Signal) {
        self.assert_started();
        self.launcher.signal(signal);
        if signal == Signal::STOP {
            tally::fault("SIGSTOP coordinator");
        }
    }

    /// Returns the stderr of all starts so far.
    pub fn log(&self) -> String {
        self.launcher.log()
    }

    /// Waits until the log contains `text`. A response can arrive before its log line is written.
    ///
    /// # Panics
    /// If the wait times out.
    pub async fn until_logged(&self, text: &str) {
        poll::until_some(&format!("the log of ratifyd to contain {text:?}"), || {
            self.log().contains(text).then_some(())
        })
        .await;
    }

    fn assert_started(&self) {
        assert!(self.launcher.id().is_some(), "ratifyd is not running\n{}", self.log());
    }

    fn config_file(&self) -> PathBuf {
        self.dir.path().join("ratifyd.toml")
    }
}

/// Runs a short-lived command, and returns its exit status and stderr.
///
/// # Panics
/// If the command cannot be started, or does not exit in time.
pub fn run_to_exit(command: &mut Command) -> (ExitStatus, String) {
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let deadline = Instant::now() + poll::WAIT_TIMEOUT;
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        if Instant::now() > deadline {
            let _ = child.kill();
            panic!("the command did not exit within {:?}", poll::WAIT_TIMEOUT);
        }
        std::thread::sleep(Duration::from_millis(2));
    };
    let mut text = String::new();
    std::io::Read::read_to_string(&mut child.stderr.take().unwrap(), &mut text).unwrap();
    (status, text)
}

/// Copies a directory recursively.
///
/// # Panics
/// On an I/O error.
pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// Returns the error that `ratifyd` printed when it exited, without the prefix `ratifyd: `.
///
/// # Panics
/// If the log contains a panic, or does not contain exactly one such error.
#[track_caller]
pub fn exit_message(log: &str) -> &str {
    assert!(!log.contains("panicked"), "{log}");
    let lines: Vec<_> = log.lines().filter_map(|line| line.strip_prefix("ratifyd: ")).collect();
    let [line] = lines[..] else { panic!("expected one exit message, found {}:\n{log}", lines.len()) };
    line
}
