//! Runs the current test again as a child process, and collects the result.

use std::{
    cell::Cell,
    env,
    ffi::OsString,
    io::{self, Read, Seek},
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};

use super::child::{self, ASSIGNMENT, Assignment, Message};
use crate::testkit::{
    Failure, KillHarness,
    scene::Scene,
    trial::{Handles, Trial},
};

const CAN_TRACE: bool = cfg!(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")));
const QUOTED_LINES: usize = 20;

thread_local! {
    /// Test runners give each test its own thread, so this counts the kill checks of one test.
    static STARTED_CHECKS: Cell<usize> = const { Cell::new(0) };
}

/// When a child died.
pub(super) enum Death {
    /// At the end of its run.
    AfterCall,
    /// On entering this system call.
    #[allow(dead_code, reason = "only platforms with a tracer construct it")]
    Before(String),
    /// At the end of its run, because the system does not allow tracing it.
    Untraced,
}

/// Starts the children of one check.
pub(super) struct Launcher {
    check: usize,
    arguments: Vec<OsString>,
}

impl Launcher {
    /// Begins a kill check. A child runs its trial here and dies; it gets `None` for the checks before its own.
    pub(super) async fn enter<H: KillHarness>(harness: &H) -> Option<Self> {
        let check = STARTED_CHECKS.replace(STARTED_CHECKS.get() + 1);
        let Ok(assignment) = env::var(ASSIGNMENT) else { return Some(Self { check, arguments: arguments() }) };
        if let Ok(assignment) = serde_json::from_str::<Assignment>(&assignment)
            && assignment.check == check
        {
            child::serve(harness, &assignment).await;
        }
        None
    }

    /// Runs a trial in a child, which dies at the writing system call with this index or when its last call returns.
    pub(super) async fn run<H: KillHarness>(
        &self,
        scene: &Scene<'_, H>,
        trial: &Trial,
        point: Option<usize>,
    ) -> Result<(Death, Handles), Failure> {
        let address = scene.ok("encode the address", serde_json::to_string(&scene.harness.address(&scene.at)))?;
        let is_traced = CAN_TRACE && point.is_some();
        let assignment = Assignment { check: self.check, address, trial: trial.clone(), is_traced };
        let mut command = Command::new(scene.ok("find the test executable", env::current_exe())?);
        command
            .args(&self.arguments)
            .env(ASSIGNMENT, scene.ok("encode the trial", serde_json::to_string(&assignment))?);
        let limit = scene.hang_timeout();
        let ended = tokio::task::spawn_blocking(move || supervise(command, point, limit)).await;
        let (death, output) = scene.ok("run a child process", scene.ok("wait for a child process", ended)?)?;
        // A child prints `Ready` before the last call of its trial, and `Returned` after it.
        match (Message::last_in(&output), &death) {
            (Some(Message::Returned(handles)), _) | (Some(Message::Ready(handles)), Death::Before(_)) => {
                Ok((death, handles))
            }
            (Some(Message::Failed(seen)), _) => Err(scene.failure(format!("in a child process, {seen}"))),
            (Some(Message::Ready(_)), _) => {
                let output = last_lines(&output);
                Err(scene.failure(format!("a child process died in {}. Its output:\n{output}", trial.call)))
            }
            (None, _) => Err(scene.failure(format!(
                "a child process with the arguments {:?} ended before its trial. Await the check directly in the test \
                 function, not in a spawned task, and make the code before it repeatable. Its output:\n{}",
                self.arguments,
                last_lines(&output)
            ))),
        }
    }
}

/// The arguments that run the current test alone. Test runners name each thread after its test.
fn arguments() -> Vec<OsString> {
    match thread::current().name() {
        Some("main") => env::args_os().skip(1).collect(),
        name => {
            [name.unwrap_or("unnamed thread"), "--exact", "--include-ignored", "--nocapture"].map(Into::into).into()
        }
    }
}

fn last_lines(output: &str) -> String {
    let lines: Vec<_> = output.lines().collect();
    lines.rchunks(QUOTED_LINES).next().unwrap_or_default().join("\n")
}

fn supervise(mut command: Command, point: Option<usize>, limit: Duration) -> io::Result<(Death, String)> {
    let mut log = tempfile::tempfile()?;
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log.try_clone()?).process_group(0);
    let mut child = command.spawn()?;
    let group = Pid::from_raw(child.id().cast_signed());
    let (finished, waiting) = mpsc::channel::<()>();
    let watchdog = thread::spawn(move || {
        waiting.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) && killpg(group, Signal::SIGKILL).is_ok()
    });
    let death = wait(&mut child, point);
    drop(finished);
    let mut output = Vec::new();
    log.rewind()?;
    log.read_to_end(&mut output)?;
    let output = String::from_utf8_lossy(&output).into_owned();
    if watchdog.join().unwrap_or(false) {
        let message = format!("it ran for {limit:?}; fix the hang or raise SinkHarness::retry_timeout. Its output:");
        return Err(io::Error::new(io::ErrorKind::TimedOut, format!("{message}\n{}", last_lines(&output))));
    }
    Ok((death?, output))
}

fn wait(child: &mut Child, point: Option<usize>) -> io::Result<Death> {
    #[cfg(all(target_os = "linux", any(target_arch = "x86_64", target_arch = "aarch64")))]
    if let Some(point) = point {
        return super::trace::kill_at(Pid::from_raw(child.id().cast_signed()), point);
    }
    child.wait()?;
    Ok(if point.is_some() { Death::Untraced } else { Death::AfterCall })
}
