//! Runs the program `job-simulation` in CI. `scripts/campaign jobs` runs it with more random seeds.
//!
//! The program runs whole jobs through random faults, and compares their output with a model. Each random seed selects
//! a set of *choices*, such as "the job has state" and "an operator seeks the source". Bugs often need two choices
//! together. A run of many seeds, a *campaign*, therefore fails unless every pair of compatible choices occurs in some
//! seed.

use std::process::Command;

/// How many of the following seeds to try if a seed in `job-seeds.txt` no longer reaches its scenario.
const MAX_REPLACEMENTS: u64 = 300;

/// Runs `job-simulation`, asserts that it passes, and returns its output.
fn simulate(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_job-simulation")).args(args).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{args:?}\n{stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout.into_owned()
}

#[test]
fn jobs_match_the_model_under_every_valid_pair_of_choices() {
    // The program fails if an output is wrong, or if some pair of choices never occurs.
    simulate(&["--seeds", "200"]);
}

/// Returns whether the line contains the pattern, in which `*` stands for any text.
fn line_matches(line: &str, pattern: &str) -> bool {
    let mut rest = line;
    for part in pattern.split('*') {
        let Some((_, after)) = rest.split_once(part.trim()) else { return false };
        rest = after;
    }
    true
}

/// Returns whether the trace has a line for each pattern, in order. A pattern that starts with `!` must match no line
/// between the lines of its neighbours. For example, `["a", "!b", "c"]` needs a line with `a`, and then a line with `c`
/// that comes before the next line with `b`.
fn trace_matches(trace: &[&str], patterns: &[&str]) -> bool {
    // Split the patterns into the leading `!` patterns, the next pattern that must match, and the rest.
    let forbidden: Vec<_> = patterns.iter().map_while(|pattern| pattern.strip_prefix('!')).collect();
    let Some((next, later)) = patterns[forbidden.len()..].split_first() else { return true };
    // Try each line that matches `next`, and match the later patterns against the lines after it. Stop at the first
    // forbidden line, because `next` must come before it.
    for (index, line) in trace.iter().enumerate() {
        if line_matches(line, next) && trace_matches(&trace[index + 1..], later) {
            return true;
        }
        if forbidden.iter().any(|pattern| line_matches(line, pattern)) {
            break;
        }
    }
    false
}

#[test]
fn regression_seeds_still_reach_their_scenario_and_pass() {
    // `job-seeds.txt` lists random seeds that once found a bug. A code change can make such a seed take a different
    // path, so that it passes without testing anything. Each entry therefore has patterns for the lines of the run's
    // trace that show the bug's scenario.
    for entry in include_str!("../job-seeds.txt").split("\n\n").filter(|entry| !entry.starts_with('#')) {
        let lines: Vec<_> = entry.lines().collect();
        // An entry is a line that names the rule under test, a line of replay arguments, and then the patterns.
        let [rule, arguments, patterns @ ..] = &lines[..] else { panic!("incomplete entry: {entry}") };
        let ["--trace", seed, "--choices", choices] = arguments.split(' ').collect::<Vec<_>>()[..] else {
            panic!("not replay arguments: {arguments}")
        };
        let saved_seed: u64 = seed.parse().unwrap();
        // Replay the saved seed. If its trace no longer matches, try the following seeds with the same choices.
        // `simulate` asserts that each of these runs passes.
        let found = (saved_seed..=saved_seed + MAX_REPLACEMENTS).find(|seed| {
            let trace = simulate(&["--trace", &seed.to_string(), "--choices", choices]);
            trace_matches(&Vec::from_iter(trace.lines()), patterns)
        });
        let found = found.unwrap_or_else(|| panic!("no seed reaches the fault of this entry:\n{entry}"));
        if found != saved_seed {
            println!("{rule}: replace seed {saved_seed} with {found} in job-seeds.txt");
        }
    }
}

#[test]
fn a_campaign_fails_if_a_valid_pair_never_occurs() {
    // Two seeds cannot cover all pairs of choices, so the program must fail and report a pair that never occurred.
    let output = Command::new(env!("CARGO_BIN_EXE_job-simulation")).args(["--seeds", "2"]).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && report.contains("the rarest occurred in 0 seeds"), "{report}");
}
