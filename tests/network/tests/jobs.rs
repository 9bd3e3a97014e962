//! The seeds of the job simulation that CI runs. `scripts/campaign jobs` runs more.

use std::process::Command;

/// A kept seed that no longer reaches its fault is replaced by one of this many later seeds.
const MAX_REPLACEMENTS: u64 = 300;

/// Returns the output of a run that has passed.
fn simulate(args: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_job-simulation")).args(args).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{args:?}\n{stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout.into_owned()
}

#[test]
fn jobs_match_the_model_under_every_valid_pair_of_choices() {
    simulate(&["--seeds", "200"]);
}

/// Whether the line has these parts in order. `*` separates them.
fn matches(line: &str, pattern: &str) -> bool {
    pattern.split('*').try_fold(line, |rest, part| Some(rest.split_once(part.trim())?.1)).is_some()
}

/// Whether the trace has a line for each pattern in order. A pattern after `!` must match no line between its neighbours.
fn reaches(trace: &[&str], patterns: &[&str]) -> bool {
    let forbidden: Vec<_> = patterns.iter().map_while(|pattern| pattern.strip_prefix('!')).collect();
    let Some((next, later)) = patterns[forbidden.len()..].split_first() else { return true };
    for (index, line) in trace.iter().enumerate() {
        if matches(line, next) && reaches(&trace[index + 1..], later) {
            return true;
        }
        if forbidden.iter().any(|pattern| matches(line, pattern)) {
            break;
        }
    }
    false
}

#[test]
fn the_seeds_that_found_faults_still_reach_them_and_pass() {
    for entry in include_str!("../job-seeds.txt").split("\n\n").filter(|entry| !entry.starts_with('#')) {
        let lines: Vec<_> = entry.lines().collect();
        let [rule, arguments, patterns @ ..] = &lines[..] else { panic!("incomplete entry: {entry}") };
        let ["--trace", seed, "--choices", choices] = arguments.split(' ').collect::<Vec<_>>()[..] else {
            panic!("not replay arguments: {arguments}")
        };
        let kept: u64 = seed.parse().unwrap();
        let found = (kept..=kept + MAX_REPLACEMENTS).find(|seed| {
            let trace = simulate(&["--trace", &seed.to_string(), "--choices", choices]);
            reaches(&Vec::from_iter(trace.lines()), patterns)
        });
        let found = found.unwrap_or_else(|| panic!("no seed reaches the fault of this entry:\n{entry}"));
        if found != kept {
            println!("{rule}: replace seed {kept} with {found} in job-seeds.txt");
        }
    }
}

#[test]
fn a_campaign_fails_if_a_valid_pair_never_occurs() {
    let output = Command::new(env!("CARGO_BIN_EXE_job-simulation")).args(["--seeds", "2"]).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && report.contains("the rarest occurred in 0 seeds"), "{report}");
}
