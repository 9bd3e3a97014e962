//! A child process: spoken to in lines, waited for with a bound, never left behind.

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
    DrillError,
    message::{self, Event},
};

/// The longest wait for anything a child must do. Everything it does takes a fraction of it.
pub const PATIENCE: Duration = Duration::from_secs(180);
const SIGKILL: i32 = 9;
/// How much of a child's log an error shows.
const LOG_LINES: usize = 12;

/// What was heard of a child.
#[derive(Debug)]
pub enum Heard {
    /// It said something.
    Said(Event),
    /// Nothing, in the given time.
    Nothing,
    /// It has ended.
    Ended,
}

/// A running child. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    name: &'static str,
    child: Child,
    stdin: ChildStdin,
    events: Receiver<Result<Event, String>>,
    log: PathBuf,
}

impl Process {
    /// Starts a command, and appends its stderr to the log.
    pub fn start(name: &'static str, command: &mut Command, log: &Path) -> Result<Self, DrillError> {
        let failed = |source| DrillError::Process { name, source };
        let stderr = OpenOptions::new().create(true).append(true).open(log).map_err(failed)?;
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr).spawn().map_err(failed)?;
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(failed(io::Error::other("it has no stdin or stdout")));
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
            .map_err(failed)?;
        Ok(Self { name, child, stdin, events, log: log.to_owned() })
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Whether the child has exited.
    pub fn is_over(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// The whole log, including the output of earlier children that shared it.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Says something to the child. A child that has just ended does not hear it, and is noticed by whoever listens.
    pub fn say(&mut self, command: &message::Command) {
        let _ = writeln!(self.stdin, "{command}").and_then(|()| self.stdin.flush());
    }

    /// What the child says next.
    pub fn hear(&self, within: Duration) -> Result<Heard, DrillError> {
        match self.events.recv_timeout(within) {
            Ok(Ok(event)) => Ok(Heard::Said(event)),
            Ok(Err(line)) => Err(DrillError::Garbled { name: self.name, line }),
            Err(RecvTimeoutError::Timeout) => Ok(Heard::Nothing),
            Err(RecvTimeoutError::Disconnected) => Ok(Heard::Ended),
        }
    }

    /// Kills the child; `None` if it had ended before. Tells what it had said and nobody had heard.
    pub fn kill(&mut self) -> Result<Option<Vec<Event>>, DrillError> {
        let is_killed = self.end()?.signal() == Some(SIGKILL);
        Ok(is_killed.then(|| self.events.iter().filter_map(Result::ok).collect()))
    }

    /// How a child that has closed its output has ended.
    pub fn outcome(&mut self) -> Result<ExitStatus, DrillError> {
        self.child.wait().map_err(|source| DrillError::Process { name: self.name, source })
    }

    /// The error of a child that ended too early.
    pub fn ended(&mut self) -> DrillError {
        match self.end() {
            Ok(status) => self.died(status),
            Err(error) => error,
        }
    }

    /// The error of a child that did not do what it had to in time.
    pub fn silent(&self, what: &'static str) -> DrillError {
        DrillError::Silent { name: self.name, what, log: self.log_end() }
    }

    pub(crate) fn died(&self, status: ExitStatus) -> DrillError {
        DrillError::Died { name: self.name, status, log: self.log_end() }
    }

    /// Nothing outlives SIGKILL, so the wait is bounded by the kernel.
    fn end(&mut self) -> Result<ExitStatus, DrillError> {
        let failed = |source| DrillError::Process { name: self.name, source };
        self.child.kill().map_err(failed)?;
        self.child.wait().map_err(failed)
    }

    fn log_end(&self) -> String {
        let log = self.log();
        let lines: Vec<_> = log.lines().collect();
        lines.get(lines.len().saturating_sub(LOG_LINES)..).unwrap_or_default().join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.end();
    }
}
