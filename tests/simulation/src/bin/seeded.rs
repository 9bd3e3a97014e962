//! Copies the workspace, inserts the deliberate bugs of `defects.toml` into the copy, and runs Cargo there with the
//! given arguments. Each bug is behind a switch, so one build covers all of them.
//!
//! ```text
//! cargo run -p ratified-simulation -F programs --bin seeded -- test -p ratified-simulation --test core_defects
//! cargo run -p ratified-simulation -F programs --bin seeded -- \
//!     run -p ratified-simulation -F programs --bin switchboard
//! ```

use std::{env, error::Error, process::ExitCode};

use ratified_simulation::defects::workspace_copy;

fn main() -> ExitCode {
    match run_cargo_in_copy() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns whether Cargo succeeded.
fn run_cargo_in_copy() -> Result<bool, Box<dyn Error>> {
    let status = workspace_copy::cargo_command()?.args(env::args_os().skip(1)).status()?;
    Ok(status.success())
}
