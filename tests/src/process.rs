//! The real coordinator as a process of its own, in a directory of its own, on a port of its own.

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

use crate::{around::Around, binary, config::Config, poll, raw::Raw, tally};

/// If this variable is set, each coordinator keeps its store in a schema of its own in that database.
pub const POSTGRES_URL: &str = "TEST_STORE_POSTGRES_URL";

/// A coordinator that can be killed and started again on the same data. It is killed when dropped; what it wrote to
/// stderr is printed if the test fails.
#[derive(Debug)]
pub struct Ratifyd {
    // Dropped before the directory, which holds its log.
    launcher: Launcher,
    dir: TempDir,
    around: Around,
}

impl Ratifyd {
    /// Starts one with an empty store, and waits until it is ready.
    ///
    /// # Panics
    /// When it does not become ready.
    pub async fn start(config: Config) -> Self {
        let mut ratifyd = Self::stopped(&config);
        ratifyd.start_again().await;
        ratifyd
    }

    /// One that has a directory and a configuration, and does not run yet.
    ///
    /// # Panics
    /// When the directory cannot be made.
    pub fn stopped(config: &Config) -> Self {
        let dir = tempfile::Builder::new().prefix("ratified-").tempdir().unwrap();
        let ratifyd = Self { launcher: Launcher::new(dir.path().join("ratifyd.log")), dir, around: Around::nothing() };
        ratifyd.configure(config);
        ratifyd
    }

    /// Writes another configuration, for the next start.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn configure(&self, config: &Config) {
        fs::write(self.config_file(), config.to_toml()).unwrap();
    }

    /// What the next start puts around the process.
    pub fn run_inside(&mut self, around: Around) {
        self.around = around;
    }

    /// Starts it on the data it has, and waits until it is ready.
    ///
    /// # Panics
    /// When it runs already, ends, or does not become ready.
    pub async fn start_again(&mut self) {
        self.spawn();
        self.until_listening().await;
        self.until_ready().await;
    }

    /// Waits until a spawned process listens.
    ///
    /// # Panics
    /// When it ends, or does not come to it.
    pub async fn until_listening(&mut self) {
        poll::until_some("the port file of ratifyd", || self.launcher.poll_listening().unwrap()).await;
    }

    /// Waits until a listening process has loaded its store.
    ///
    /// # Panics
    /// When it ends, or does not come to it.
    pub async fn until_ready(&mut self) {
        if let Some(status) = self.until_ready_or_ended().await {
            panic!("ratifyd ended instead of becoming ready: {status}");
        }
    }

    /// Starts the process and waits for nothing.
    ///
    /// # Panics
    /// When it runs already or cannot be started.
    pub fn spawn(&mut self) {
        self.launcher.spawn(&mut self.command()).unwrap();
    }

    /// The command that runs a coordinator on this directory.
    ///
    /// # Panics
    /// When the log cannot be opened.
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

    /// A client that follows this coordinator over restarts.
    pub fn raw(&self) -> Raw {
        Raw::new(self.address())
    }

    /// Where it can be reached.
    pub fn address(&self) -> Address {
        self.launcher.address()
    }

    /// Its URL.
    ///
    /// # Panics
    /// When it does not run.
    pub fn url(&self) -> String {
        format!("http://{}", self.address().current().expect("ratifyd runs"))
    }

    /// Puts a copy of another store in the place of its own, as restoring a backup does.
    ///
    /// # Panics
    /// When it runs, or the disk fails.
    pub fn restore(&self, backup: &Path) {
        assert!(self.launcher.id().is_none(), "it runs");
        let _ = fs::remove_dir_all(self.data_dir());
        copy_dir(backup, &self.data_dir());
    }

    /// Where its store lies.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Where else something about it may be kept, as long as it is there.
    pub fn side_dir(&self) -> &Path {
        self.dir.path()
    }

    /// Its process id.
    ///
    /// # Panics
    /// When it does not run.
    pub fn pid(&self) -> u32 {
        self.launcher.id().expect("ratifyd runs")
    }

    /// Kills it as a power cut does to a process: SIGKILL.
    ///
    /// # Panics
    /// When it does not run, or has ended by itself.
    pub fn kill(&mut self) {
        self.assert_started();
        let status = self.launcher.kill().unwrap();
        assert_eq!(status.signal(), Some(Signal::KILL.as_raw()), "it had ended before it was killed: {status}");
        tally::fault("SIGKILL coordinator");
    }

    /// Kills it and starts it again.
    pub async fn crash(&mut self) {
        self.kill();
        self.start_again().await;
    }

    /// Waits until a spawned process is ready, or has ended; how, in that case.
    ///
    /// # Panics
    /// When it comes to neither.
    pub async fn until_ready_or_ended(&mut self) -> Option<ExitStatus> {
        self.assert_started();
        let raw = self.raw();
        let end = Instant::now() + poll::PATIENCE;
        loop {
            assert!(Instant::now() < end, "ratifyd neither becomes ready nor ends");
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

    /// Asks it to end (SIGTERM) and waits until it has.
    ///
    /// # Panics
    /// When it does not end.
    pub async fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait_for_exit().await
    }

    /// Waits until it ends by itself.
    ///
    /// # Panics
    /// When it does not end.
    pub async fn wait_for_exit(&mut self) -> ExitStatus {
        self.assert_started();
        poll::until_some("ratifyd to end", || self.launcher.try_wait().unwrap()).await
    }

    /// Sends a signal: `STOP` and `CONT` suspend and wake it.
    ///
    /// # Panics
    /// When it does not run.
    pub fn signal(&self, signal: Signal) {
        self.assert_started();
        self.launcher.signal(signal);
        if signal == Signal::STOP {
            tally::fault("SIGSTOP coordinator");
        }
    }

    /// What it wrote to stderr so far.
    pub fn log(&self) -> String {
        self.launcher.log()
    }

    /// Waits until this stands in its log: an answer may be there before the line about it.
    ///
    /// # Panics
    /// When it does not come.
    pub async fn until_logged(&self, text: &str) {
        poll::until_some(&format!("the log of ratifyd to say {text:?}"), || self.log().contains(text).then_some(()))
            .await;
    }

    fn assert_started(&self) {
        assert!(self.launcher.id().is_some(), "ratifyd is not running\n{}", self.log());
    }

    fn config_file(&self) -> PathBuf {
        self.dir.path().join("ratifyd.toml")
    }
}

/// Runs a command that is expected to end soon, and returns its status and stderr.
///
/// # Panics
/// When it does not end in time, or cannot be run.
pub fn run_to_end(command: &mut Command) -> (ExitStatus, String) {
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let end = Instant::now() + poll::PATIENCE;
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        if Instant::now() > end {
            let _ = child.kill();
            panic!("it did not end within {:?}", poll::PATIENCE);
        }
        std::thread::sleep(Duration::from_millis(2));
    };
    let mut text = String::new();
    std::io::Read::read_to_string(&mut child.stderr.take().unwrap(), &mut text).unwrap();
    (status, text)
}

/// Copies a directory and everything in it.
///
/// # Panics
/// When the disk fails.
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

/// The log must hold one line of this program itself, and no panic: what it says.
///
/// # Panics
/// When it says more, or nothing.
#[track_caller]
pub fn one_line_of(log: &str) -> &str {
    assert!(!log.contains("panicked"), "{log}");
    let lines: Vec<_> = log.lines().filter_map(|line| line.strip_prefix("ratifyd: ")).collect();
    let [line] = lines[..] else { panic!("{} lines say why it ended:\n{log}", lines.len()) };
    line
}
