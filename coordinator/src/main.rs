//! `ratifyd`, the transaction coordinator's binary. Its commands are in `cli/`, and the server is in the library.

mod cli;

use std::process::ExitCode;

use clap::Parser;

// The state machine's thread allocates many small responses that other threads free. mimalloc is faster at this than
// the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cli::run(cli::Cli::parse())
}
