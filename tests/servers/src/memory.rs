//! Caps the memory of a test, so that it fails if the code under test allocates far more than its input needs.

use std::{env, process::Command, thread};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The cap on a process's heap and thread stacks.
pub const CAP_BYTES: u64 = 512 << 20;

const IS_ALONE: &str = "TEST_IS_ALONE";

/// Whether the current test has a process to itself. If not, this runs it in one, and the caller must return.
///
/// Call it first, on the test's own thread.
pub fn is_alone() -> bool {
    if env::var_os("NEXTEST").is_some() || env::var_os(IS_ALONE).is_some() {
        return true;
    }
    let thread = thread::current();
    let test = thread.name().unwrap();
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", test, "--include-ignored", "--nocapture"]).env(IS_ALONE, "1");
    assert!(command.status().unwrap().success(), "{test} has failed in its own process");
    false
}

/// Limits this process to [`CAP_BYTES`] until it is dropped. An allocation above that ends the process.
///
/// Programs that start meanwhile inherit the cap, so start servers first.
#[must_use]
#[derive(Debug)]
pub struct Cap(Rlimit);

/// Starts the cap. The test must have checked [`is_alone`].
pub fn cap() -> Cap {
    let before = getrlimit(Resource::Data);
    setrlimit(Resource::Data, Rlimit { current: Some(CAP_BYTES), ..before }).unwrap();
    Cap(before)
}

impl Drop for Cap {
    fn drop(&mut self) {
        setrlimit(Resource::Data, self.0).unwrap();
    }
}
