//! One process of a job, as its parent sees it.
//!
//! The parent can hold the job at a point, which is a named step such as `decided`, and then kill, suspend or release
//! it. `control.rs` is the child's side.
#![allow(clippy::unwrap_used, clippy::panic, reason = "test harness: a failure here is a failed test")]

use std::{
    fs,
    path::Path,
    process::{self, ExitStatus},
    thread,
    time::Instant,
};

use ratified::Committed;
use ratified_servers::{
    process::{pause, resume, terminate, wait_for},
    process_wrapper::ProcessWrapper,
    tally,
};

use crate::{
    CrashTestError,
    job::JobSpec,
    message::{Command, Event},
    process::{CHILD_TIMEOUT, Process, Received},
};

/// The exit code of a job that a signal has stopped before the end of its input.
const INTERRUPTED: i32 = 3;

/// How a job exited by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// It read its whole input, and the output is visible.
    Finished,
    /// It returned an error.
    Failed,
    /// Its [command line](JobSpec::arguments) reported that it was fenced.
    Fenced,
}

/// The state of a job after a wait.
#[derive(Debug)]
pub(crate) enum Progress {
    Held,
    Running,
    Exited(ExitStatus),
}

/// A job's process. It is killed when dropped, and its log is printed if the test fails.
///
/// The methods block. They panic if the job hangs or panics.
#[derive(Debug)]
pub struct JobProcess {
    process: Process,
    /// The length of the log before this process.
    earlier_bytes: usize,
    has_command_line: bool,
    is_killed: bool,
    /// The points that the job has passed, in order.
    pub trace: Vec<String>,
    /// The results of the commits that it applied for earlier processes.
    pub replays: Vec<Committed>,
    /// The line that the job [reported](crate::Control::done) at the end of its input.
    pub summary: Option<String>,
}

impl JobSpec {
    /// Starts the job.
    pub fn start(&self) -> JobProcess {
        self.start_inside(&ProcessWrapper::none())
    }

    /// Starts the job under a tracer, a preloaded library or a limit.
    pub fn start_inside(&self, around: &ProcessWrapper) -> JobProcess {
        fs::create_dir_all(&self.dir).unwrap();
        let mut command = around.command(&self.program);
        command.args(["job", &serde_json::to_string(self).unwrap()]);
        let suffix = self.replica.map(|replica| format!("-{}", replica.number)).unwrap_or_default();
        if self.has_no_disk {
            // Each process loses whatever the earlier ones have written outside the destination.
            let local = self.dir.join(format!("local{suffix}"));
            let _ = fs::remove_dir_all(&local);
            fs::create_dir(&local).unwrap();
            command.current_dir(&local).env("HOME", &local).env("TMPDIR", &local);
        }
        let log = match &self.state_dir {
            Some(dir) => dir.with_extension("log"),
            None => self.dir.join(format!("job{suffix}.log")),
        };
        let mut job = JobProcess::start(&mut command, &log).unwrap();
        job.has_command_line = self.arguments.is_some();
        job
    }

    /// Runs the job until it exits.
    pub fn run(&self) -> Ended {
        self.start().wait()
    }

    /// The same job, but blocking at the `nth` pass of a point, counted from 1.
    #[must_use]
    pub fn held_at(&self, point: &str, nth: u32) -> Self {
        Self { hold: Some((point.to_owned(), nth)), ..self.clone() }
    }

    /// Starts the job and waits until it blocks at the `nth` pass of a point.
    pub fn run_to(&self, point: &str, nth: u32) -> JobProcess {
        let mut job = self.held_at(point, nth).start();
        assert_eq!(job.until_held(), Ok(()), "{} exited before pass {nth} of {point}", self.name);
        job
    }
}

impl JobProcess {
    /// Starts a program that has a [`Control`](crate::Control), and appends its stderr to the log.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn start(command: &mut process::Command, log: &Path) -> Result<Self, CrashTestError> {
        let earlier_bytes = fs::metadata(log).map_or(0, |log| log.len() as usize);
        Ok(Self {
            process: Process::start("job", command, log)?,
            earlier_bytes,
            has_command_line: false,
            is_killed: false,
            trace: Vec::new(),
            replays: Vec::new(),
            summary: None,
        })
    }

    /// Waits until the job blocks or exits, or until the deadline.
    pub(crate) fn watch(&mut self, deadline: Option<Instant>) -> Result<Progress, CrashTestError> {
        loop {
            // After its summary, the job has no work left that a fault could interrupt.
            let deadline = deadline.filter(|_| self.summary.is_none());
            let timeout = deadline.map_or(CHILD_TIMEOUT, |deadline| deadline.saturating_duration_since(Instant::now()));
            let received = match self.process.receive(timeout) {
                // A job with a command line also prints its report to stdout.
                Err(CrashTestError::UnexpectedOutput { .. }) if self.has_command_line => continue,
                received => received?,
            };
            match received {
                Received::Event(Event::At(_)) => return Ok(Progress::Held),
                Received::Event(event) => self.record(event),
                Received::TimedOut if deadline.is_some() => return Ok(Progress::Running),
                Received::TimedOut => return Err(self.process.timeout_error("to pass a point or to end")),
                Received::Closed => return self.process.wait_for_exit().map(Progress::Exited),
            }
        }
    }

    /// Waits until the job blocks at its [point](JobSpec::held_at).
    ///
    /// # Errors
    /// The job exited first.
    pub fn until_held(&mut self) -> Result<(), Ended> {
        let progress = self.watch(None).unwrap_or_else(|error| panic!("{error}\nafter {:?}", self.trace));
        let Progress::Exited(status) = progress else { return Ok(()) };
        match status.code() {
            Some(0) => Err(Ended::Finished),
            Some(1) => Err(Ended::Failed),
            Some(4) => Err(Ended::Fenced),
            _ => panic!("the job ended with {status}"),
        }
    }

    /// Waits until the job exits.
    pub fn wait(&mut self) -> Ended {
        self.until_held().err().unwrap_or_else(|| panic!("the job is held after {:?}", self.trace))
    }

    /// Updates the [trace](Self::trace) without waiting. Returns whether the job has blocked since the last call.
    ///
    /// # Errors
    /// The job has exited.
    pub fn poll(&mut self) -> Result<bool, CrashTestError> {
        match self.watch(Some(Instant::now()))? {
            Progress::Held => Ok(true),
            Progress::Running => Ok(false),
            Progress::Exited(status) => Err(self.died(status)),
        }
    }

    /// Sends SIGTERM to a job with a command line, lets it continue if it is held, and waits for its exit.
    ///
    /// # Errors
    /// The job hangs, or does not stop gracefully.
    pub fn terminate(&mut self) -> Result<(), CrashTestError> {
        terminate(self.id());
        tally::fault("SIGTERM job");
        loop {
            self.release();
            if let Progress::Exited(status) = self.watch(None)? {
                return if matches!(status.code(), Some(0 | INTERRUPTED)) { Ok(()) } else { Err(self.died(status)) };
            }
        }
    }

    /// Sends SIGKILL. Returns `false` if the job had already exited.
    pub fn kill(&mut self) -> bool {
        let Some(unread) = self.process.kill().unwrap() else { return false };
        for event in unread {
            self.record(event);
        }
        tally::fault("SIGKILL job");
        self.is_killed = true;
        true
    }

    /// Whether the process has died of [`kill`](Self::kill).
    pub fn is_killed(&self) -> bool {
        self.is_killed
    }

    pub(crate) fn died(&self, status: ExitStatus) -> CrashTestError {
        self.process.died(status)
    }

    /// Sends SIGSTOP, which also stops the keep-alives of a held job.
    #[must_use]
    pub fn suspended(self) -> Self {
        pause(self.id());
        let stat = format!("/proc/{}/stat", self.id());
        // The state follows the name in parentheses.
        wait_for("the job to stop", || fs::read_to_string(&stat).ok()?.contains(") T ").then_some(()));
        tally::fault("SIGSTOP job");
        self
    }

    /// Chooses the next point at which a held job blocks, once it is resumed.
    pub fn hold_at(&mut self, point: &str) {
        self.arm(point, 1);
    }

    /// Makes the job block at the `nth` pass of a point from now on.
    pub fn arm(&mut self, point: &str, nth: u32) {
        self.process.send(&Command::Arm(point.to_owned(), nth));
    }

    /// Lets the job continue if it is held.
    pub(crate) fn release(&mut self) {
        self.process.send(&Command::Go);
    }

    /// Lets a held or suspended job continue.
    pub fn resume(&mut self) {
        self.release();
        resume(self.id());
    }

    /// Whether the job has exited.
    pub fn is_over(&mut self) -> bool {
        self.process.is_over()
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// The stderr of this process and of the job's earlier ones.
    pub fn log(&self) -> String {
        self.process.log()
    }

    /// The log since the start of this process.
    pub fn stderr(&self) -> String {
        self.log().split_off(self.earlier_bytes)
    }

    /// Stores the information of an event that does not block the job.
    fn record(&mut self, event: Event) {
        match event {
            Event::Passed(point) => self.trace.push(point),
            Event::Replayed(result) => self.replays.push(result),
            Event::Done(summary) => self.summary = Some(summary),
            _ => {}
        }
    }
}

impl Drop for JobProcess {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- stderr of the job ---\n{}", self.log());
        }
    }
}
