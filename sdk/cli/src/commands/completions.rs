//! `ratify completions`.

use clap::CommandFactory;
use clap_complete::Shell;

use crate::{args::Cli, failure::Failure, output::Out};

pub(crate) fn completions(out: Out, shell: Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "ratify", &mut script);
    out.print(&String::from_utf8_lossy(&script))
}
