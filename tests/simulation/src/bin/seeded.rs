//! Seeds the defects that are listed in a copy of the workspace, and runs Cargo there:
//!
//! ```text
//! cargo run -p ratified-simulation -F programs --bin seeded -- test -p ratified-simulation --test core_defects
//! cargo run -p ratified-simulation -F programs --bin seeded -- run -p ratified-simulation -F programs --bin switchboard
//! ```

use std::{env, error::Error, process::ExitCode};

use ratified_simulation::defects::workspace_copy;

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Whether Cargo succeeded.
fn run() -> Result<bool, Box<dyn Error>> {
    Ok(workspace_copy::cargo_command()?.args(env::args_os().skip(1)).status()?.success())
}
