//! `ratifyd move`, which migrates a store, and `ratifyd accept-restore`, which resumes a store after etcd or PostgreSQL
//! has lost writes. The library's `migration` module does the work. This file prints the progress and the result.
//!
//! Resuming after a loss takes two commands. First `ratifyd accept-restore` confirms the loss for the whole store,
//! which blocks every client (the name under which a job commits). Then `ratify accept` unblocks one client at a time.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Args;
use ratified_coordinator::{
    Config,
    spi::{
        migration::{self, MoveError, Moved, Progress, Step},
        print_to_stderr,
    },
};
use tokio::runtime::Runtime;

use super::{EXIT_START, Settings, exit_code_for, exit_with_error, print_warnings, remote_store};

/// The minimum interval between two progress lines of the same step.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The explanation that `accept-restore` prints when it is run without `--yes`.
const ACCEPT_RESTORE_EXPLANATION: &str = "\
use this command after etcd was restored from an older snapshot, or PostgreSQL was restored or failed over to a lagging
standby, which loses all later changes. If a newer snapshot or a server with intact data exists, use that instead. \
  With --yes
the store continues without the lost changes:
  - the store gets a new identity, and each job reports an error until you run `ratify accept CLIENT`
  - known outcomes and PREPARED transactions are kept; OPEN transactions are dropped
  - new epochs and ids start above any that may have been issued since the snapshot
nothing was done";

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(super) struct Direction {
    /// Migrate from data_dir to etcd (etcd_endpoints, etcd_prefix).
    #[arg(long)]
    to_etcd: bool,
    /// Migrate from data_dir to PostgreSQL (postgres_url, postgres_schema).
    #[arg(long)]
    to_postgres: bool,
    /// Migrate from etcd or PostgreSQL to data_dir, which must be empty or absent.
    #[arg(long)]
    to_dir: bool,
}

/// Runs `ratifyd move`.
pub(super) fn migrate(direction: &Direction, settings: &Settings) -> ExitCode {
    run_with_progress(settings, |config, runtime, on_progress| {
        let (store_kind, moved) = match direction {
            Direction { to_etcd: true, .. } => ("etcd", runtime.block_on(migration::to_etcd(config, on_progress))),
            Direction { to_postgres: true, .. } => ("postgres", remote_store::to_postgres(config, on_progress)),
            _ => ("embedded", remote_store::to_dir(config, runtime, on_progress)),
        };
        let Moved { store, records, .. } = moved?;
        match records {
            Some(records) => println!("moved {store}: {records} records, verified"),
            None => println!("moved {store}"),
        }
        println!("next: start ratifyd with store = \"{store_kind}\" at the URL the jobs use; the jobs need no changes");
        Ok(())
    })
}

/// Runs `ratifyd accept-restore`. Without `--yes`, which sets `is_confirmed`, it only explains the consequences.
pub(super) fn accept_restore(is_confirmed: bool, settings: &Settings) -> ExitCode {
    if !is_confirmed {
        return exit_with_error(EXIT_START, ACCEPT_RESTORE_EXPLANATION);
    }
    run_with_progress(settings, |config, runtime, on_progress| {
        let accepted = remote_store::accept_restore(config, runtime, on_progress)?;
        let subject = if remote_store::is_postgres(config) { "coordinator" } else { "cluster" };
        println!("the {subject} continues as a new store, {}", accepted.store);
        println!("{} clients are blocked until they are accepted", accepted.clients);
        println!("{} OPEN transactions were dropped", accepted.dropped);
        println!(
            "next: start ratifyd and the jobs, compare the position each job reports with its sink, then run \
             `ratify accept CLIENT`"
        );
        Ok(())
    })
}

/// Resolves the configuration, runs `operation` while printing its progress, and turns the result into an exit code.
fn run_with_progress(
    settings: &Settings,
    operation: impl FnOnce(&Config, &Runtime, &mut migration::ProgressCallback<'_>) -> Result<(), MoveError>,
) -> ExitCode {
    let config = match settings.resolve() {
        Ok((config, sources)) => {
            print_warnings(&sources, Vec::new());
            config
        }
        Err(problem) => return exit_with_error(EXIT_START, &problem),
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return exit_with_error(EXIT_START, &format!("cannot start the async runtime: {e}")),
    };
    let endpoints = config.etcd.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let mut last_printed: Option<(Step, Instant)> = None;
    let mut print_progress = |progress: Progress| {
        let is_due = last_printed.is_none_or(|(step, at)| step != progress.step || at.elapsed() >= PROGRESS_INTERVAL);
        if is_due {
            last_printed = Some((progress.step, Instant::now()));
            // Name the endpoints, so that the operator can spot a wrong address.
            let suffix = if progress.step == Step::Connect { format!(" ({endpoints})") } else { String::new() };
            print_to_stderr(&format!("ratifyd: {progress}{suffix}"));
        }
    };
    match operation(&config, &runtime, &mut print_progress) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => exit_with_error(exit_code_for(e.is_io_error()), &e.to_string()),
    }
}
