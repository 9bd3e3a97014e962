//! Whether each defect that the list gives a test for is caught by it.
//!
//! The copy of the workspace is built once. A test runs in a process of its own for each defect, whose environment says which
//! one is on; what it starts has that, too.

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

/// How long a test may take, in seconds: a defect that makes it wait for ever is not caught by it.
const MAX_SECONDS: &str = "60";

/// What came of a test with a defect.
#[derive(Debug, Clone, PartialEq, Eq)]
enum TestResult {
    /// It failed, at this place.
    Caught(String),
    /// It did not fail, or not by itself.
    Missed(String),
}

impl TestResult {
    /// Reads what the test's process has said. One that was ended from outside shows nothing.
    fn of(name: &str, code: Option<i32>, said: &str) -> Self {
        match code {
            Some(101) if said.contains(&format!("\ntest {name} ... FAILED\n")) => {
                let place = said.split_once(" panicked at ").and_then(|(_, place)| place.lines().next());
                Self::Caught(place.unwrap_or_default().trim_end_matches(':').to_owned())
            }
            Some(0) => Self::Missed("the test passes".to_owned()),
            Some(124 | 137) => Self::Missed(format!("the test does not end within {MAX_SECONDS} s")),
            code => Self::Missed(format!("the test ends with {code:?}:\n{said}")),
        }
    }
}

/// Tests that were built.
struct Target {
    executable: PathBuf,
    package: PathBuf,
}

impl Target {
    /// As Cargo tells what it has built, a line for each; with the name of the target.
    fn read(line: &str) -> Option<(String, Self)> {
        let built: Value = serde_json::from_str(line).ok()?;
        let text = |pointer| built.pointer(pointer).and_then(Value::as_str);
        let is_test = text("/target/kind/0") == Some("test");
        let package = Path::new(text("/manifest_path")?).parent()?.to_owned();
        let target = Self { executable: text("/executable")?.into(), package };
        is_test.then_some((text("/target/name")?.to_owned(), target))
    }

    /// Runs these of its tests, with this defect or none.
    fn run(&self, names: &[&str], defect: Option<usize>) -> io::Result<Output> {
        let mut test = Command::new("timeout");
        test.args(["--kill-after=5", MAX_SECONDS]).arg(&self.executable).arg("--exact").args(names);
        test.envs(defect.map(|defect| ("SEEDED_DEFECT", defect.to_string())));
        test.current_dir(&self.package).stdin(Stdio::null()).output()
    }
}

type Targets = BTreeMap<String, Target>;

/// Seeds each defect whose name contains `only`, and tells of each whether its test fails. Whether all do.
///
/// # Errors
/// The copy cannot be made or built, or a test fails without a defect.
pub fn check_defects_are_caught(features: &str, threads: usize, only: &str) -> Result<bool, Box<dyn Error>> {
    let listed: Vec<_> = listed_defects().into_iter().enumerate().collect();
    let sought = listed.iter().filter(|(_, defect)| defect.name.contains(only));
    let sought: Vec<_> =
        sought.filter_map(|(place, defect)| Some((*place, defect, defect.caught_by.as_ref()?))).collect();
    let tests: BTreeSet<&Test> = sought.iter().map(|(.., test)| *test).collect();
    let targets = build(features, &tests)?;
    check_sound(&targets, &tests)?;
    let (left, caught) = (Mutex::new(sought.iter()), AtomicUsize::new(0));
    let next = || left.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(|| {
                while let Some((place, defect, test)) = next() {
                    let is_caught = try_one(&targets, *place, defect, test);
                    caught.fetch_add(usize::from(is_caught), Ordering::Relaxed);
                }
            });
        }
    });
    let caught = caught.into_inner();
    println!("{caught} of {} defects are caught", sought.len());
    Ok(caught == sought.len())
}

fn build(features: &str, tests: &BTreeSet<&Test>) -> Result<Targets, Box<dyn Error>> {
    let mut cargo = workspace_copy::cargo_command()?;
    cargo.args(["test", "--workspace", "--features", features, "--no-run", "--message-format=json-render-diagnostics"]);
    for target in tests.iter().map(|test| test.target_in_copy()).collect::<BTreeSet<_>>() {
        cargo.args(["--test", &target]);
    }
    let built = cargo.stderr(Stdio::inherit()).output()?;
    if !built.status.success() {
        return Err("the copy with the defects cannot be built".into());
    }
    Ok(String::from_utf8(built.stdout)?.lines().filter_map(Target::read).collect())
}

/// A test that fails anyway, or that is not there, would catch nothing.
fn check_sound(targets: &Targets, tests: &BTreeSet<&Test>) -> Result<(), Box<dyn Error>> {
    for (name, target) in targets {
        let names: Vec<_> =
            tests.iter().filter(|test| test.target_in_copy() == *name).map(|test| test.name.as_str()).collect();
        let output = target.run(&names, None)?;
        let said = String::from_utf8_lossy(&output.stdout);
        if !output.status.success() || !said.contains(&format!(" ok. {} passed;", names.len())) {
            return Err(format!("{name}: not all of {names:#?} are there and pass without a defect:\n{said}").into());
        }
    }
    Ok(())
}

/// Whether the test catches the defect. Says so, too.
fn try_one(targets: &Targets, place: usize, defect: &Defect, test: &Test) -> bool {
    let run = |target: &Target| target.run(&[&test.name], Some(place)).ok();
    let verdict = match targets.get(&test.target_in_copy()).and_then(run) {
        Some(output) => TestResult::of(&test.name, output.status.code(), &String::from_utf8_lossy(&output.stdout)),
        None => TestResult::Missed("the test cannot be run".to_owned()),
    };
    let (name, Test { target, name: by }) = (&defect.name, test);
    match &verdict {
        TestResult::Caught(at) => println!("caught  {name} by {target} {by}, at {at}"),
        TestResult::Missed(why) => println!("MISSED  {name} by {target} {by}: {why}"),
    }
    matches!(verdict, TestResult::Caught(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_test_that_fails_by_itself_catches_a_defect() {
        let failed = "\nrunning 1 test\ntest a::b ... FAILED\n\nfailures:\n\n---- a::b stdout ----\n\
                      thread 'a::b' panicked at src/a.rs:7:9:\nassertion failed\n";
        assert_eq!(TestResult::of("a::b", Some(101), failed), TestResult::Caught("src/a.rs:7:9".to_owned()));
        for (name, code, said) in [
            ("a::b", Some(0), "\nrunning 1 test\ntest a::b ... ok\n"),
            ("a::b", Some(0), "\nrunning 0 tests\n"),
            ("a::c", Some(101), failed),
            ("a::b", Some(124), "\nrunning 1 test\n"),
            ("a::b", None, failed),
        ] {
            assert!(matches!(TestResult::of(name, code, said), TestResult::Missed(_)), "{name} {code:?} {said}");
        }
    }

    #[test]
    fn what_cargo_has_built_is_taken_if_it_is_a_test() {
        let line = |kind: &str, executable: &str| {
            format!(
                r#"{{"reason":"compiler-artifact","manifest_path":"/w/a/Cargo.toml","target":{{"kind":["{kind}"],"name":"edge"}},"executable":{executable}}}"#
            )
        };
        let (name, target) = Target::read(&line("test", r#""/t/edge-1""#)).unwrap();
        assert_eq!((name.as_str(), target.executable, target.package), ("edge", "/t/edge-1".into(), "/w/a".into()));
        for other in [line("bin", r#""/t/edge""#), line("test", "null"), r#"{"reason":"build-finished"}"#.to_owned()] {
            assert!(Target::read(&other).is_none(), "{other}");
        }
    }
}
