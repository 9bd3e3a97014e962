//! The `ratifyd-migrate` command: runs the migration of `lib.rs`, prints its progress and sets the exit code.

use std::{
    io::{self, Write as _},
    path::PathBuf,
    process::ExitCode,
};

use clap::Parser;
use ratifyd_migrate::{Step, migrate};

/// Convert a coordinator data directory from release 8c024a7 to the current format.
///
/// Stop the coordinator first. The original files are kept. If the command is interrupted, run it again.
///
/// Exit codes: 0 the directory is ready, 1 rejected, 2 usage error, 3 I/O error.
#[derive(Parser)]
#[command(version)]
struct Cli {
    /// The coordinator's data directory.
    #[arg(long, value_name = "DIR", env = "RATIFIED_DATA_DIR")]
    data_dir: PathBuf,
}

fn main() -> ExitCode {
    let dir = Cli::parse().data_dir;
    // Write errors are ignored: a closed pipe must not stop the migration.
    let mut print_progress = |step: Step| {
        let _ = writeln!(io::stderr(), "{step}");
    };
    match migrate(&dir, &mut print_progress) {
        Ok(outcome) => {
            let _ = writeln!(io::stdout(), "{}: {outcome}", dir.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            let _ = writeln!(io::stderr(), "ratifyd-migrate: {error}");
            ExitCode::from(if error.is_io() { 3 } else { 1 })
        }
    }
}
