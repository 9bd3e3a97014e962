//! Checks that the project's tests catch deliberate bugs.
//!
//! `defects.toml` lists the bugs, and names a test for each one that the simulation cannot detect. This program
//! activates each such bug in a copy of the workspace, and requires the named test to fail.

use std::process::ExitCode;

use clap::Parser;
use ratified_simulation::defects::named_tests;

/// Seeds each defect that a test has to catch, and looks whether that test fails.
#[derive(Debug, Parser)]
struct Args {
    /// Features to build with, as Cargo takes them.
    #[arg(long, default_value = "")]
    features: String,
    /// How many tests run at once.
    #[arg(long, default_value_t = 4)]
    threads: usize,
    /// Only defects whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
}

fn main() -> ExitCode {
    let Args { features, threads, only } = Args::parse();
    match named_tests::check_defects_are_caught(&features, threads, &only) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
