//! Checks that each planted defect (a deliberate bug) fails the test that `defects.toml` names for it in `caught_by`.
//!
//! 1. Build the named tests once, in the copy of the workspace that contains all defects.
//! 2. Run them with no defect active. They must pass.
//! 3. Run each defect's test in its own process. `SEEDED_DEFECT` activates the defect there and in child processes.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    io,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use serde_json::Value;

use super::{
    source_edits::{Defect, Test, listed_defects},
    workspace_copy,
};

/// The timeout of one test process. A test that only hangs does not count as catching a defect.
const TIMEOUT_SECONDS: &str = "60";

/// The result of running a test with a defect active.
#[derive(Debug, Clone, PartialEq, Eq)]
enum TestResult {
    /// The test failed. Holds the source location of its panic.
    Caught(String),
    /// The test passed, timed out or was killed. Holds the explanation.
    Missed(String),
}

impl TestResult {
    /// Interprets the exit code and output of a test process. The code is `None` if a signal killed the process.
    fn parse(test_name: &str, exit_code: Option<i32>, stdout: &str) -> Self {
        match exit_code {
            // Rust's test harness exits with 101 after a failure.
            Some(101) if stdout.contains(&format!("\ntest {test_name} ... FAILED\n")) => {
                let location = stdout.split_once(" panicked at ").and_then(|(_, rest)| rest.lines().next());
                Self::Caught(location.unwrap_or_default().trim_end_matches(':').to_owned())
            }
            Some(0) => Self::Missed("the test passes".to_owned()),
            // `timeout` exits with 124, or with 137 if it had to send SIGKILL.
            Some(124 | 137) => Self::Missed(format!("the test does not end within {TIMEOUT_SECONDS} s")),
            code => Self::Missed(format!("the test ends with {code:?}:\n{stdout}")),
        }
    }
}

/// A compiled test target.
struct TestBinary {
    executable: PathBuf,
    package_dir: PathBuf,
}

impl TestBinary {
    /// Parses one line of Cargo's JSON output. Returns the target's name and binary if the line reports a built test.
    fn parse(line: &str) -> Option<(String, Self)> {
        let message: Value = serde_json::from_str(line).ok()?;
        let field = |pointer| message.pointer(pointer).and_then(Value::as_str);
        if field("/target/kind/0") != Some("test") {
            return None;
        }
        let package_dir = Path::new(field("/manifest_path")?).parent()?.to_owned();
        let binary = Self { executable: field("/executable")?.into(), package_dir };
        Some((field("/target/name")?.to_owned(), binary))
    }

    /// Runs the named tests. `defect_index` selects the active defect in `defects.toml`, if any.
    fn run(&self, test_names: &[&str], defect_index: Option<usize>) -> io::Result<Output> {
        let mut command = Command::new("timeout");
        command.args(["--kill-after=5", TIMEOUT_SECONDS]).arg(&self.executable).arg("--exact").args(test_names);
        if let Some(index) = defect_index {
            command.env("SEEDED_DEFECT", index.to_string());
        }
        command.current_dir(&self.package_dir).stdin(Stdio::null()).output()
    }
}

/// The compiled tests, by target name.
type TestBinaries = BTreeMap<String, TestBinary>;

/// Runs the test of each defect whose name contains `name_filter`, and prints the results. Returns whether all these
/// defects were caught.
///
/// # Errors
/// The copy of the workspace cannot be created or built, or a test is missing or fails without a defect.
pub fn check_defects_are_caught(features: &str, threads: usize, name_filter: &str) -> Result<bool, Box<dyn Error>> {
    let defects = listed_defects();
    // Select the defects that match the filter and name a test. Each keeps its index in `defects.toml`.
    let selected: Vec<_> = defects
        .iter()
        .enumerate()
        .filter(|(_, defect)| defect.name.contains(name_filter))
        .filter_map(|(index, defect)| Some((index, defect, defect.caught_by.as_ref()?)))
        .collect();
    let tests: BTreeSet<&Test> = selected.iter().map(|(.., test)| *test).collect();
    let binaries = build(features, &tests)?;
    check_tests_pass_without_defects(&binaries, &tests)?;

    // The threads take one defect at a time from a shared queue.
    let queue = Mutex::new(selected.iter());
    let next_defect = || queue.lock().unwrap().next();
    let caught = AtomicUsize::new(0);
    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while let Some((index, defect, test)) = next_defect() {
                    if run_with_defect(&binaries, *index, defect, test) {
                        caught.fetch_add(1, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    let caught = caught.into_inner();
    println!("{caught} of {} defects are caught", selected.len());
    Ok(caught == selected.len())
}

/// Compiles the targets of `tests` in the copy of the workspace, without running them.
fn build(features: &str, tests: &BTreeSet<&Test>) -> Result<TestBinaries, Box<dyn Error>> {
    let mut cargo = workspace_copy::cargo_command()?;
    cargo.args(["test", "--workspace", "--features", features, "--no-run", "--message-format=json-render-diagnostics"]);
    let targets: BTreeSet<_> = tests.iter().map(|test| test.target_in_copy()).collect();
    for target in targets {
        cargo.args(["--test", &target]);
    }
    let output = cargo.stderr(Stdio::inherit()).output()?;
    if !output.status.success() {
        return Err("the copy with the defects cannot be built".into());
    }
    Ok(String::from_utf8(output.stdout)?.lines().filter_map(TestBinary::parse).collect())
}

/// Runs the tests with no defect active, and requires each to exist and pass. Otherwise a test would prove nothing
/// about its defect.
fn check_tests_pass_without_defects(binaries: &TestBinaries, tests: &BTreeSet<&Test>) -> Result<(), Box<dyn Error>> {
    for (target, binary) in binaries {
        let names: Vec<_> =
            tests.iter().filter(|test| test.target_in_copy() == *target).map(|test| test.name.as_str()).collect();
        let output = binary.run(&names, None)?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        if !output.status.success() || !stdout.contains(&format!(" ok. {} passed;", names.len())) {
            let message = format!("{target}: not all of {names:#?} are there and pass without a defect:\n{stdout}");
            return Err(message.into());
        }
    }
    Ok(())
}

/// Runs a defect's test, prints the result, and returns whether the test caught the defect.
fn run_with_defect(binaries: &TestBinaries, defect_index: usize, defect: &Defect, test: &Test) -> bool {
    let binary = binaries.get(&test.target_in_copy());
    let output = binary.and_then(|binary| binary.run(&[&test.name], Some(defect_index)).ok());
    let result = match output {
        Some(output) => TestResult::parse(&test.name, output.status.code(), &String::from_utf8_lossy(&output.stdout)),
        None => TestResult::Missed("the test cannot be run".to_owned()),
    };
    let defect_name = &defect.name;
    let Test { target, name: test_name } = test;
    match &result {
        TestResult::Caught(location) => println!("caught  {defect_name} by {target} {test_name}, at {location}"),
        TestResult::Missed(reason) => println!("MISSED  {defect_name} by {target} {test_name}: {reason}"),
    }
    matches!(result, TestResult::Caught(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_of_the_named_test_catches_a_defect() {
        // The output of a run in which the test `a::b` panics. Exit code 101 is that of a failed test.
        let failed = "\nrunning 1 test\ntest a::b ... FAILED\n\nfailures:\n\n---- a::b stdout ----\n\
                      thread 'a::b' panicked at src/a.rs:7:9:\nassertion failed\n";
        assert_eq!(TestResult::parse("a::b", Some(101), failed), TestResult::Caught("src/a.rs:7:9".to_owned()));
        // Not caught, in order: the test passes, it does not exist, another test fails, it times out, it is killed.
        for (name, code, stdout) in [
            ("a::b", Some(0), "\nrunning 1 test\ntest a::b ... ok\n"),
            ("a::b", Some(0), "\nrunning 0 tests\n"),
            ("a::c", Some(101), failed),
            ("a::b", Some(124), "\nrunning 1 test\n"),
            ("a::b", None, failed),
        ] {
            assert!(matches!(TestResult::parse(name, code, stdout), TestResult::Missed(_)), "{name} {code:?} {stdout}");
        }
    }

    #[test]
    fn only_test_executables_are_taken_from_cargo_output() {
        // Builds one line of Cargo's JSON output, for a target named `edge` in the package directory `/w/a`.
        let line = |kind: &str, executable: &str| {
            format!(
                "{{\"reason\":\"compiler-artifact\",\"manifest_path\":\"/w/a/Cargo.toml\",\
                 \"target\":{{\"kind\":[\"{kind}\"],\"name\":\"edge\"}},\"executable\":{executable}}}"
            )
        };
        let (name, binary) = TestBinary::parse(&line("test", r#""/t/edge-1""#)).unwrap();
        assert_eq!((name.as_str(), binary.executable, binary.package_dir), ("edge", "/t/edge-1".into(), "/w/a".into()));
        // Ignored, in order: a program, a test without an executable, and a message that reports no artifact.
        for other in [line("bin", r#""/t/edge""#), line("test", "null"), r#"{"reason":"build-finished"}"#.to_owned()] {
            assert!(TestBinary::parse(&other).is_none(), "{other}");
        }
    }
}
