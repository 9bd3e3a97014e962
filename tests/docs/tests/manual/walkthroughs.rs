//! Runs the tutorial and "Deploy", each in one shell, and compares what they print with the page.

use std::{fs, path::Path};

use ratified_docs::pages::root;
use ratified_servers::{
    Postgres,
    program::{run, text},
};
use ratified_tests::binary::find_or_build;

use crate::page::Page;

/// Stops at the first failure, leaves no process behind, and keeps the user's settings out.
///
/// A real `cargo build` would recompile every dependency, so this one links the prebuilt `$PROGRAM`. `kill` succeeds
/// even if the job has already ended, which the tutorial's test detects.
const PRELUDE: &str = r#"set -euo pipefail
exec 2>&1
trap 'kill -9 $(jobs -p) 2>/dev/null' EXIT
unset "${!RATIFY_@}" "${!RATIFIED_@}" "${!PG@}"
export TMPDIR="$PWD" PSQLRC=/dev/null
kill() { builtin kill "$@" || true; }
cargo() {
  case "$*" in
    "new "*) mkdir "$2" ;;
    build) mkdir -p target/debug && ln -s "$PROGRAM" "target/debug/${PWD##*/}" ;;
    "build --release") mkdir -p target/release && ln -s "$PROGRAM" "target/release/${PWD##*/}" ;;
    *) return 1 ;;
  esac
}
"#;

/// A page, and the example program that it shows.
struct Walkthrough {
    page: &'static str,
    package: &'static str,
    program: &'static str,
}

const TUTORIAL: Walkthrough =
    Walkthrough { page: "docs/getting-started.md", package: "quickstart", program: "first-job" };
const DEPLOY: Walkthrough =
    Walkthrough { page: "docs/operations/jobs.md", package: "csv-to-postgres", program: "load-orders" };

impl Walkthrough {
    fn blocks(&self, language: &str) -> String {
        Page::read(self.page).blocks.into_iter().filter(|(name, _)| name == language).map(|(_, text)| text).collect()
    }

    /// Runs the `sh` blocks, checks that the `text` blocks are printed in order, and returns all output.
    fn follow(&self, dir: &Path, variables: &[&str]) -> String {
        let program = format!("PROGRAM={}", find_or_build(self.program, self.package).display());
        let script = format!("{PRELUDE}{}", self.blocks("sh"));
        let output = run("env", dir, &[variables, &[&program, "timeout", "240", "bash", "-c", &script]].concat());
        let printed = text(&output);
        assert!(output.status.success(), "{printed}");
        let mut lines = printed.lines().map(str::trim);
        for expected in self.blocks("text").lines() {
            let matches =
                |line: &str| expected.strip_suffix("...").map_or(line == expected, |start| line.starts_with(start));
            assert!(lines.any(matches), "{expected:?} is missing or out of order in\n{printed}");
        }
        printed
    }
}

/// The number of records that each completed run has read, from the summaries that start with `prefix`.
fn records_read(printed: &str, prefix: &str) -> Vec<u32> {
    printed.lines().filter_map(|line| line.strip_prefix(prefix)?.split(' ').next()?.parse().ok()).collect()
}

#[test]
fn the_tutorial_kills_resumes_and_starts_over_a_job() {
    // On a busy machine, the job can finish before the shell kills it. Such a pass must still be right, but tests no
    // recovery.
    let mut passes = Vec::new();
    for _ in 0..5 {
        let dir = tempfile::tempdir().unwrap();
        let read = records_read(&TUTORIAL.follow(dir.path(), &[]), "first-job: ");
        if matches!(read[..], [3, 0, 1..499_998, 3]) {
            return;
        }
        passes.push(read);
    }
    panic!("no kill landed mid-stream: {passes:?}");
}

#[test]
fn deploy_loads_redrives_and_reloads_without_a_disk() {
    let dir = tempfile::tempdir().unwrap();
    let server = Postgres::start_with(&[("max_prepared_transactions", "0")]);
    server.sql("CREATE ROLE job LOGIN; GRANT CREATE ON DATABASE postgres TO job; GRANT CREATE ON SCHEMA public TO job");
    let url = format!("DATABASE_URL=postgresql://job@{}/postgres?sslmode=disable", server.address());
    let psql = Postgres::program("psql");
    let clients = Path::new(psql.get_program()).parent().unwrap();
    let path = format!("PATH={}:{}", clients.display(), std::env::var("PATH").unwrap());

    DEPLOY.follow(dir.path(), &[&url, &path]);

    // Another host has only the input, which has grown by one row.
    let host = tempfile::tempdir().unwrap();
    let input = fs::read_to_string(dir.path().join("orders/orders.csv")).unwrap();
    fs::write(host.path().join("orders.csv"), input + "4,barbara,7\n").unwrap();
    let program = dir.path().join("orders/target/release/orders");
    let printed = text(&run("env", host.path(), &[&url, program.to_str().unwrap()]));
    assert_eq!(records_read(&printed, "orders: "), [1], "{printed}");
    assert_eq!(server.sql("SELECT * FROM orders ORDER BY id"), "1|ada|1300\n2|grace|700\n3|edsger|99\n4|barbara|7");
}

#[test]
fn each_page_shows_the_program_that_it_runs_and_its_features() {
    let features = |manifest: &str| {
        let line = manifest.lines().find(|line| line.starts_with("ratified = ")).unwrap();
        line.split_once("features").unwrap().1.to_owned()
    };
    for walkthrough in [TUTORIAL, DEPLOY] {
        let read =
            |path: &str| fs::read_to_string(root().join("examples").join(walkthrough.package).join(path)).unwrap();
        assert_eq!(walkthrough.blocks("rust"), read(&format!("src/bin/{}.rs", walkthrough.program)));
        // Only the quickstart's demo of a retry uses the test kit.
        let manifest = read("Cargo.toml").replace(", \"testkit\"", "");
        assert_eq!(features(&walkthrough.blocks("toml")), features(&manifest));
    }
}

#[test]
fn the_recipes_are_the_tested_code() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    for (page, code, first, last) in [
        ("docs/guides/service.md", "examples/service/src/bin/charges.rs", "use std::", "run_cli()"),
        (
            "docs/connectors/kafka.md",
            "sdk/connectors/kafka/tests/kafka/debezium.rs",
            "struct Event",
            "after.or(before)",
        ),
    ] {
        let code = read(code);
        assert!(read(page).contains(&code[code.find(first).unwrap()..code.find(last).unwrap()]), "{page}");
    }
}
