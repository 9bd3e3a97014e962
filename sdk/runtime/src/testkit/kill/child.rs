//! The child process: runs one trial, reports on its standard output and kills itself.

use std::io::{self, Write};

use nix::{
    sys::signal::{Signal, killpg, raise},
    unistd::Pid,
};
use serde::{Deserialize, Serialize};

use crate::testkit::{
    KillHarness,
    trial::{Handles, Session, Trial},
};

/// The environment variable that holds a child's [`Assignment`].
pub(super) const ASSIGNMENT: &str = "RATIFIED_TESTKIT_CHILD";
/// Separates messages from the other output of the test.
const MESSAGE_PREFIX: &str = "ratified-testkit: ";

#[derive(Serialize, Deserialize)]
pub(super) struct Assignment {
    /// The number of kill checks that the test starts before the one that launched this child.
    pub(super) check: usize,
    /// The harness's address, as JSON.
    pub(super) address: String,
    pub(super) trial: Trial,
    /// Whether to stop before the last call, so that the parent can attach.
    pub(super) is_traced: bool,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Message {
    /// The last call is next.
    Ready(Handles),
    /// The last call has returned.
    Returned(Handles),
    Failed(String),
}

impl Message {
    pub(super) fn last_in(output: &str) -> Option<Self> {
        output.lines().rev().find_map(|line| serde_json::from_str(line.strip_prefix(MESSAGE_PREFIX)?).ok())
    }

    /// Bypasses the test runner's capture, which only affects `print!`. The parent reports a missing message.
    fn send(&self) {
        if let Ok(json) = serde_json::to_string(self) {
            let mut stdout = io::stdout().lock();
            let _ = stdout.write_all(format!("\n{MESSAGE_PREFIX}{json}\n").as_bytes()).and_then(|()| stdout.flush());
        }
    }
}

/// Ends the process without running any destructor, and so without flushing any buffer.
fn die(message: &Message) -> ! {
    message.send();
    // The child leads its own process group, which includes any process that the sink started.
    let _ = killpg(Pid::this(), Signal::SIGKILL);
    let _ = raise(Signal::SIGKILL);
    std::process::abort()
}

fn or_die<T>(result: Result<T, String>) -> T {
    result.unwrap_or_else(|seen| die(&Message::Failed(seen)))
}

/// Runs the assignment and never returns.
pub(super) async fn serve<H: KillHarness>(harness: &H, assignment: &Assignment) {
    // A stopped child must not outlive a test that is interrupted.
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_pdeathsig(Signal::SIGKILL);
    let address = serde_json::from_str(&assignment.address);
    let address = or_die(address.map_err(|error| format!("decode the address: {error}")));
    let sink = harness.instance_at(address).await;
    let sink = or_die(sink.map_err(|error| format!("KillHarness::instance_at failed: {error}")));
    let mut session = or_die(Session::advance(harness, &sink, &assignment.trial).await);
    Message::Ready(session.handles.clone()).send();
    if assignment.is_traced {
        or_die(raise(Signal::SIGSTOP).map_err(|error| format!("stop for the tracer: {error}")));
    }
    or_die(session.last_step().await);
    die(&Message::Returned(session.handles.clone()))
}
