//! The log alone and with the state machine, next to writes of the same bytes, and how long a load takes: by the coordinator's own
//! bench, which needs its insides.

use std::process::{Command, Stdio};

use super::table::{Aim, Figure};

const DESCRIPTION: &str = "transitions per second, state machine and log, against write + fdatasync of the same bytes";

/// Transitions per second at several lengths of a batch, each for so many seconds.
pub(crate) fn measure(seconds: u64) -> Vec<Figure> {
    println!("{DESCRIPTION}:");
    let text = run(&seconds.to_string());
    let rows = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let transitions: u32 = words.next()?.parse().ok()?;
        let ratio = words.nth(3)?.trim_end_matches(',').parse().ok()?;
        Some(Figure::new(format!("{DESCRIPTION}, {transitions} in a batch"), ratio, Aim::AtLeast(0.8)))
    });
    rows.collect()
}

/// How long a load of a million outcomes takes, and how much memory each of them.
pub(crate) fn load() -> Vec<Figure> {
    let text = run("load");
    let number = |before: &str, after: &str| -> f64 {
        let number = text.split_once(before).and_then(|(_, rest)| rest.split_once(after));
        number.and_then(|(number, _)| number.trim().parse().ok()).expect("a number in what the bench says")
    };
    let (seconds, bytes) = (number("are loaded in ", " s"), number("; ", " bytes per outcome"));
    vec![
        Figure::new("seconds that a load of 1,000,000 outcomes of 100,000 clients takes", seconds, Aim::AtMost(2.0)),
        Figure::new("bytes that each of them takes in memory", bytes, Aim::AtMost(200.0)),
    ]
}

fn run(argument: &str) -> String {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["bench", "--quiet", "-p", "ratified-coordinator", "--bench", "log"]);
    command.args(["--manifest-path", concat!(env!("CARGO_MANIFEST_DIR"), "/../../Cargo.toml"), "--", argument]);
    let output = command.stderr(Stdio::inherit()).output().expect("cargo runs");
    assert!(output.status.success(), "the bench of the log failed: {}", output.status);
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    print!("{text}");
    text
}
