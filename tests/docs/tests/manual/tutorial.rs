//! Runs the tutorial in one shell and compares what it prints with the page.

use std::{fs, os::unix::fs::symlink};

use ratified_docs::pages::root;
use ratified_servers::program::{run, text};
use ratified_tests::binary::find_or_build;

use crate::page::Page;

const PROGRAMS: [(&str, &str); 3] =
    [("ratifyd", "ratified-coordinator"), ("ratify", "ratified-cli"), ("first-job", "quickstart")];

/// Stops at the first failure, leaves no process behind, and keeps the user's settings out.
const PRELUDE: &str = r#"set -euo pipefail
trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT
unset "${!RATIFY_@}" "${!RATIFIED_@}"
export TMPDIR="$PWD"
"#;

#[test]
fn the_tutorial_runs_kills_and_resumes_a_job() {
    let page = Page::read("docs/getting-started.md");
    let blocks = |language: &str| -> String {
        page.blocks.iter().filter(|(name, _)| name == language).map(|(_, text)| text.as_str()).collect()
    };
    let dir = tempfile::tempdir().unwrap();
    let bin = dir.path().join("target/debug");
    fs::create_dir_all(&bin).unwrap();

    // Running the build line would recompile dependencies with fewer features, so link the programs it names.
    let mut build = "cargo build".to_owned();
    for (name, package) in PROGRAMS {
        symlink(find_or_build(name, package), bin.join(name)).unwrap();
        build += &format!(" -p {package}");
    }
    let commands = blocks("sh");
    let (first, rest) = commands.split_once('\n').unwrap();
    assert_eq!(first, build);

    let output = run("timeout", dir.path(), &["240", "bash", "-c", &format!("{PRELUDE}{rest}")]);
    let printed = text(&output);
    assert!(output.status.success(), "{printed}");
    let mut lines = printed.lines().map(str::trim);
    for expected in blocks("text").lines() {
        let matches =
            |line: &str| expected.strip_suffix("...").map_or(line == expected, |start| line.starts_with(start));
        assert!(lines.any(matches), "{expected:?} is missing or out of order in\n{printed}");
    }
    let copied =
        printed.lines().filter_map(|line| line.strip_prefix("first-job: ")?.split(' ').next()?.parse::<u32>().ok());
    let copied: Vec<_> = copied.collect();
    assert!(matches!(copied[..], [3, 0, 1..500_000]), "the kill must land mid-stream: {copied:?}");
}

#[test]
fn the_tutorial_shows_the_job_that_it_runs() {
    let job = fs::read_to_string(root().join("examples/quickstart/src/bin/first-job.rs")).unwrap();
    assert!(Page::read("docs/getting-started.md").blocks.contains(&("rust".to_owned(), job)));
}
