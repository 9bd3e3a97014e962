//! A child process that exchanges [line messages](crate::message) with the test. Each wait for a message has a timeout,
//! and dropping the handle kills the process.

use std::{
    fs::{self, OpenOptions},
    io::{self, BufRead, BufReader, Write},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::{Child, ChildStdin, Command, ExitStatus, Stdio},
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    thread,
    time::Duration,
};

use super::{
    CrashTestError,
    message::{self, Event},
};

/// The longest wait for a child process. Every step of a healthy child takes a small fraction of it.
pub const CHILD_TIMEOUT: Duration = Duration::from_secs(180);
const SIGKILL: i32 = 9;
/// The number of lines from the end of a child's log that an error includes.
const LOG_LINES: usize = 12;

/// The result of waiting for a child's next event.
#[derive(Debug)]
pub enum Received {
    /// The child sent an event.
    Event(Event),
    /// The timeout passed first.
    TimedOut,
    /// The child has closed its stdout, so it has exited or is exiting.
    Closed,
}

/// A running child. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    name: &'static str,
    child: Child,
    stdin: ChildStdin,
    /// The lines of the child's stdout. An `Err` holds a line that is not an event.
    events: Receiver<Result<Event, String>>,
    log: PathBuf,
}

impl Process {
    /// Starts a command, and appends its stderr to the log.
    pub fn start(name: &'static str, command: &mut Command, log: &Path) -> Result<Self, CrashTestError> {
        let process_error = |source| CrashTestError::Process { name, source };
        let stderr = OpenOptions::new().create(true).append(true).open(log).map_err(process_error)?;
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr).spawn().map_err(process_error)?;
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(process_error(io::Error::other("it has no stdin or stdout")));
        };
        let (sender, events) = channel();
        thread::Builder::new()
            .name(format!("drill-{name}"))
            .spawn(move || {
                for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                    if sender.send(line.parse().map_err(|_| line)).is_err() {
                        return;
                    }
                }
            })
            .map_err(process_error)?;
        Ok(Self { name, child, stdin, events, log: log.to_owned() })
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns whether the child has exited.
    pub fn is_over(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Returns the whole log, including the output of earlier children that shared it.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Sends a command. A write to an exited child is ignored: the next [`receive`](Self::receive) reports the exit.
    pub fn send(&mut self, command: &message::Command) {
        let _ = writeln!(self.stdin, "{command}").and_then(|()| self.stdin.flush());
    }

    /// Waits for the child's next event.
    pub fn receive(&self, timeout: Duration) -> Result<Received, CrashTestError> {
        match self.events.recv_timeout(timeout) {
            Ok(Ok(event)) => Ok(Received::Event(event)),
            Ok(Err(line)) => Err(CrashTestError::UnexpectedOutput { name: self.name, line }),
            Err(RecvTimeoutError::Timeout) => Ok(Received::TimedOut),
            Err(RecvTimeoutError::Disconnected) => Ok(Received::Closed),
        }
    }

    /// Sends SIGKILL, and returns the unread events. Returns `None` if the child had already exited.
    pub fn kill(&mut self) -> Result<Option<Vec<Event>>, CrashTestError> {
        let is_killed = self.kill_and_wait()?.signal() == Some(SIGKILL);
        Ok(is_killed.then(|| self.events.iter().filter_map(Result::ok).collect()))
    }

    /// Waits for the exit of a child that has closed its stdout.
    pub fn wait_for_exit(&mut self) -> Result<ExitStatus, CrashTestError> {
        self.child.wait().map_err(|source| CrashTestError::Process { name: self.name, source })
    }

    /// Kills the child if it still runs, and returns the error for an unexpected exit.
    pub fn kill_with_error(&mut self) -> CrashTestError {
        match self.kill_and_wait() {
            Ok(status) => self.died(status),
            Err(error) => error,
        }
    }

    /// Returns the error for a child that missed its deadline. `what` describes the awaited event.
    pub fn timeout_error(&self, what: &'static str) -> CrashTestError {
        CrashTestError::TimedOut { name: self.name, what, log: self.log_tail() }
    }

    /// Returns the error for a child that exited unexpectedly with this status.
    pub(crate) fn died(&self, status: ExitStatus) -> CrashTestError {
        CrashTestError::Died { name: self.name, status, log: self.log_tail() }
    }

    /// Kills the child and waits for its exit. The wait needs no timeout, because a process cannot ignore SIGKILL.
    fn kill_and_wait(&mut self) -> Result<ExitStatus, CrashTestError> {
        let process_error = |source| CrashTestError::Process { name: self.name, source };
        self.child.kill().map_err(process_error)?;
        self.child.wait().map_err(process_error)
    }

    fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        lines.get(lines.len().saturating_sub(LOG_LINES)..).unwrap_or_default().join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.kill_and_wait();
    }
}
