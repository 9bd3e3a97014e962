//! Records the faults that the tests actually injected, so that CI can check that they occurred.
//!
//! `TEST_TALLY` names a file; each fault appends one line to it, `fault <kind>`, and each seed `seed <test> <seed>`.
//! `scripts/test` sums them up. Without the variable nothing is written.

use std::{fmt::Display, fs::File, io::Write, path::Path};

/// Records one fault of this kind. Call it only after confirming that the fault took effect.
///
/// # Panics
/// When the file cannot be written.
pub fn fault(kind: &str) {
    record(&format!("fault {kind}"));
}

/// Prints and records the seed of a test's random choices, so that a failure can be reproduced.
///
/// # Panics
/// When the file cannot be written.
pub fn seed(test: &str, seed: impl Display) {
    println!("{test}: seed {seed}");
    record(&format!("seed {test}: {seed}"));
}

fn record(line: &str) {
    if let Some(path) = std::env::var_os("TEST_TALLY") {
        append(Path::new(&path), line);
    }
}

/// Appends the line in a single write, so that lines from concurrent test processes do not interleave.
fn append(path: &Path, line: &str) {
    let mut file = File::options().create(true).append(true).open(path).unwrap();
    file.write_all(format!("{line}\n").as_bytes()).unwrap();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_is_a_line_of_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tally");
        append(&path, "fault SIGKILL coordinator");
        append(&path, "fault SIGSTOP job");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "fault SIGKILL coordinator\nfault SIGSTOP job\n");
    }
}
