//! Runs a program, such as an example, the way a user would, and parses its output.

use std::{
    env,
    fs::File,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use crate::tally;

/// Only a program that hangs runs this long.
const RUN_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a program in `dir` until it exits, and returns its output. Panics if it hangs.
pub fn run(exe: &str, dir: &Path, args: &[&str]) -> Output {
    let stdout = dir.join("stdout.log");
    let stderr = dir.join("stderr.log");
    let mut child = Command::new(exe)
        .args(args)
        .current_dir(dir)
        .stdin(Stdio::null())
        .stdout(File::create(&stdout).unwrap())
        .stderr(File::create(&stderr).unwrap())
        .spawn()
        .unwrap();
    let started = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait().unwrap() {
            break status;
        }
        if started.elapsed() > RUN_TIMEOUT {
            child.kill().unwrap();
            child.wait().unwrap();
            panic!("{exe} {args:?} hangs: {}", std::fs::read_to_string(&stderr).unwrap());
        }
        // This is only the polling interval. No result depends on it.
        thread::sleep(Duration::from_millis(20));
    };
    Output { status, stdout: std::fs::read(&stdout).unwrap(), stderr: std::fs::read(&stderr).unwrap() }
}

/// Returns Cargo's target directory, which also holds downloaded servers and their caches.
pub(crate) fn target() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR")
        .map_or_else(|| concat!(env!("CARGO_MANIFEST_DIR"), "/../../target").into(), PathBuf::from)
}

/// Returns a program's stdout followed by its stderr.
pub fn text(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    format!("{}\n{stderr}", String::from_utf8_lossy(&output.stdout))
}

/// Returns the numbers that follow `name` in the first line of a printed table that starts with it.
pub fn numbers(text: &str, name: &str) -> Vec<u64> {
    let line = text.lines().find(|line| line.trim_start().starts_with(name));
    let rest = line.unwrap_or_else(|| panic!("no line {name:?} in\n{text}")).trim_start().strip_prefix(name).unwrap();
    rest.split_whitespace().map_while(|word| word.parse().ok()).collect()
}

/// Adds the kills of a crash test to the fault counts that `scripts/test` reports.
pub fn record_kills(kills: usize) {
    for _ in 0..kills {
        tally::fault("SIGKILL drill");
    }
}
