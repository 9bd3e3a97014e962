//! The seeds of the job simulation that CI runs. `scripts/campaign jobs` runs more.

use std::process::Command;

fn simulate(args: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_job-simulation")).args(args).output().unwrap();
    assert!(
        output.status.success(),
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn jobs_match_the_model_under_every_valid_pair_of_choices() {
    simulate(&["--seeds", "400"]);
}

#[test]
fn the_seeds_that_found_faults_pass() {
    let lines = include_str!("../job-seeds.txt").lines().filter(|line| !line.starts_with('#'));
    let seeds: Vec<_> = lines.filter_map(|line| line.split_whitespace().next()).collect();
    simulate(&["--only", &seeds.join(",")]);
}

#[test]
fn a_campaign_fails_if_a_valid_pair_never_occurs() {
    let output = Command::new(env!("CARGO_BIN_EXE_job-simulation")).args(["--seeds", "2"]).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && report.contains("the rarest occurred in 0 seeds"), "{report}");
}
