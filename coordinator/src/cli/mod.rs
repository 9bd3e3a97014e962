//! The command line of `ratifyd`. This file defines and dispatches the commands, and runs `check-config` and `token`.
//!
//! - `serve.rs`: `serve`.
//! - `backup.rs`: `restore` and `check-store`.
//! - `migration.rs`: `move` and `accept-restore`. `remote_store.rs` directs them to etcd or PostgreSQL.
//! - `settings.rs`: the configuration flags that several commands share.

mod backup;
mod migration;
mod remote_store;
mod serve;
mod settings;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Parser, Subcommand, ValueEnum};
use ratified_coordinator::{
    issue_token,
    spi::{LogFormat, Sources, check_files, flush_log, log_to_stderr, print_to_stderr, store::legacy::ensure_migrated},
};
use ratified_protocol::CallerName;

use self::{serve::serve, settings::Settings};

/// The exit code if a command cannot start: the configuration or the stored data is invalid, or the data directory or
/// the listen address is in use. For an invalid command line, clap exits with the usual code 2.
const EXIT_START: u8 = 1;
/// The exit code after an I/O error, at startup or later, or after the coordinator's only store has failed. A
/// supervisor may restart the process.
const EXIT_STORAGE: u8 = 3;
const UNKNOWN_VARIABLE: &str = "ignoring an environment variable that matches no configuration key";

/// The Ratified transaction coordinator.
#[derive(Debug, Parser)]
#[command(name = "ratifyd", version, about, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run the coordinator until SIGTERM or SIGINT. Exit codes: 0 stopped, 1 failed to start, 2 usage error, 3 storage
    /// failure.
    Serve {
        #[command(flatten)]
        settings: Settings,
        /// Write the bound address to this file, and that of operator_listen on a second line.
        #[arg(long, value_name = "FILE")]
        port_file: Option<PathBuf>,
        /// Format of the log on stderr. RUST_LOG sets the filter (default: info).
        #[arg(long, value_enum, default_value_t = Format::Text)]
        log_format: Format,
    },
    /// Validate the configuration and its token and server TLS files, and print it as commented TOML.
    CheckConfig {
        #[command(flatten)]
        settings: Settings,
    },
    /// Create a store from a backup or a copy of a data directory. Each client is blocked until `ratify accept`. Exit
    /// codes: 0 restored, 1 rejected, 2 usage error, 3 disk failure.
    Restore {
        /// Backup file or copy of a data directory.
        #[arg(long, value_name = "FILE|DIR")]
        from: PathBuf,
        /// Directory for the new store; must be empty or absent.
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
    },
    /// Verify a backup or a copy of a data directory without changing it. Exit codes: 0 intact, 1 problems found, 2
    /// usage error, 3 unreadable.
    CheckStore {
        /// Backup file or copy of a data directory.
        #[arg(value_name = "FILE|DIR")]
        path: PathBuf,
    },
    /// Migrate the store from the data directory to etcd or PostgreSQL, or back. Stop all coordinators first. Jobs need
    /// no changes. Safe to rerun after an interruption. Exit codes: 0 moved, 1 rejected, 2 usage error, 3 storage
    /// failure.
    Move {
        #[command(flatten)]
        direction: migration::Direction,
        #[command(flatten)]
        settings: Settings,
    },
    /// Resume after etcd or PostgreSQL lost writes in a restore or failover. Without --yes, only explain the
    /// consequences. Exit codes: 0 done, 1 nothing changed, 2 usage error, 3 storage failure.
    AcceptRestore {
        /// Accept the loss of all changes since the snapshot.
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        settings: Settings,
    },
    /// Create a token, write it to a new file and print its entry for `token_file`.
    Token {
        /// Name of the job or person that will use the token.
        name: CallerName,
        /// Token file to create, with mode 600.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Text,
    Json,
}

impl From<Format> for LogFormat {
    fn from(format: Format) -> Self {
        match format {
            Format::Text => Self::Text,
            Format::Json => Self::Json,
        }
    }
}

/// Runs the command, and returns the exit code of the process.
pub(crate) fn run(cli: Cli) -> ExitCode {
    match cli.command {
        Command::Serve { settings, port_file, log_format } => serve_with_logging(&settings, port_file, log_format),
        Command::CheckConfig { settings } => check_config(&settings),
        Command::Restore { from, data_dir } => backup::restore(&from, &data_dir),
        Command::CheckStore { path } => backup::check(&path),
        Command::Move { direction, settings } => migration::migrate(&direction, &settings),
        Command::AcceptRestore { yes, settings } => migration::accept_restore(yes, &settings),
        Command::Token { name, out } => create_token(&name, &out),
    }
}

/// Resolves the configuration, starts the log, and runs the coordinator until it stops.
fn serve_with_logging(settings: &Settings, port_file: Option<PathBuf>, log_format: Format) -> ExitCode {
    let (config, sources) = match settings.resolve() {
        Ok(resolved) => resolved,
        Err(problem) => return exit_with_error(EXIT_START, &problem),
    };
    if let Err(e) = log_to_stderr(log_format.into(), config.max_log_queue_bytes) {
        return exit_with_error(EXIT_START, &format!("cannot start logging: {e}"));
    }
    for variable in sources.unknown_variables() {
        tracing::warn!(variable, "{UNKNOWN_VARIABLE}");
    }
    let code = serve(config, port_file);
    flush_log();
    code
}

/// Prints the effective configuration and any warnings, then validates the token and TLS files.
fn check_config(settings: &Settings) -> ExitCode {
    let (config, sources) = match settings.resolve() {
        Ok(resolved) => resolved,
        Err(problem) => return exit_with_error(EXIT_START, &problem),
    };
    let mut warnings = config.warnings();
    // A data directory in the legacy format prevents a start, but does not make the configuration invalid.
    if config.uses_data_dir()
        && let Err(e) = ensure_migrated(&config.data_dir)
    {
        warnings.push(e.to_string());
    }
    print_warnings(&sources, warnings);
    print!("{}", config.describe());
    match check_files(&config) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => exit_with_error(EXIT_START, &e.to_string()),
    }
}

/// Writes a new token to the file `out`, and prints its entry for `token_file`.
fn create_token(name: &CallerName, out: &Path) -> ExitCode {
    match issue_token(name, out) {
        Ok(entry) => {
            print!("{entry}");
            ExitCode::SUCCESS
        }
        Err(e) => exit_with_error(EXIT_START, &format!("cannot write {}: {e}", out.display())),
    }
}

/// Prints the warnings about unknown variables to stderr, followed by `other_warnings`.
fn print_warnings(sources: &Sources, other_warnings: Vec<String>) {
    let unknown = sources.unknown_variables().into_iter().map(|variable| format!("{variable}: {UNKNOWN_VARIABLE}"));
    for warning in unknown.chain(other_warnings) {
        print_to_stderr(&format!("ratifyd: warning: {warning}"));
    }
}

/// Returns the exit code for an error of the library.
fn exit_code_for(is_io_error: bool) -> u8 {
    if is_io_error { EXIT_STORAGE } else { EXIT_START }
}

/// Prints `problem` to stderr, and returns `code` for the process to exit with.
fn exit_with_error(code: u8, problem: &str) -> ExitCode {
    print_to_stderr(&format!("ratifyd: {problem}"));
    ExitCode::from(code)
}
