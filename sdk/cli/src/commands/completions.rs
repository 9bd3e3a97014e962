//! `ratify completions`: prints a completion script for a shell.

use clap::CommandFactory;
use clap_complete::Shell;

use crate::{args::Cli, failure::Failure, output::Printer};

pub(crate) fn run(printer: Printer, shell: Shell) -> Result<(), Failure> {
    // Generate into a buffer, because clap_complete panics on a write error such as a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "ratify", &mut script);
    printer.print_raw(&String::from_utf8_lossy(&script))
}
