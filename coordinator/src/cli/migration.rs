//! Commands about the place of the state: `move`, and `accept-restore`.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Args;
use ratified_coordinator::{
    Config,
    migration::{self, MoveError, Moved, Progress, Step},
    print_exit_message,
};
use tokio::runtime::Runtime;

use super::{EXIT_START, EXIT_STORAGE, Settings, exit_with_error, print_warnings, remote_store};

/// How often it is told how far a step is.
const TELL: Duration = Duration::from_secs(1);

/// What accepting a restore means, told before anything is done.
const MEANING: &str = "\
use this command after etcd was restored from an older snapshot, or PostgreSQL was restored or failed over to a lagging
standby, which loses all later changes. If a newer snapshot or a server with intact data exists, use that instead. With --yes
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

/// Moves the state.
pub(super) fn migrate(direction: &Direction, settings: &Settings) -> ExitCode {
    carry_out(settings, |config, runtime, tell| {
        let (store_key, moved) = match direction {
            Direction { to_etcd: true, .. } => ("etcd", runtime.block_on(migration::to_etcd(config, tell))),
            Direction { to_postgres: true, .. } => ("postgres", remote_store::to_postgres(config, tell)),
            _ => ("embedded", remote_store::to_dir(config, runtime, tell)),
        };
        let Moved { store, records, .. } = moved?;
        match records {
            Some(records) => println!("moved {store}: {records} records, verified"),
            None => println!("moved {store}"),
        }
        println!("next: start ratifyd with store = \"{store_key}\" at the URL the jobs use; the jobs need no changes");
        Ok(())
    })
}

/// Resumes a store that has lost writes.
pub(super) fn accept_restore(is_sure: bool, settings: &Settings) -> ExitCode {
    if !is_sure {
        return exit_with_error(EXIT_START, MEANING);
    }
    carry_out(settings, |config, runtime, tell| {
        let accepted = remote_store::accept_restore(config, runtime, tell)?;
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

fn carry_out(
    settings: &Settings,
    what: impl FnOnce(&Config, &Runtime, &mut migration::ProgressCallback<'_>) -> Result<(), MoveError>,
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
    let etcd = config.etcd.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let mut told: Option<(Progress, Instant)> = None;
    let mut tell = |progress: Progress| {
        let is_news = told.is_none_or(|(before, at)| before.step != progress.step || at.elapsed() >= TELL);
        if is_news {
            told = Some((progress, Instant::now()));
            let asked = if progress.step == Step::Reach { format!(" ({etcd})") } else { String::new() };
            print_exit_message(&format!("ratifyd: {progress}{asked}"));
        }
    };
    match what(&config, &runtime, &mut tell) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => exit_with_error(if e.is_io_error() { EXIT_STORAGE } else { EXIT_START }, &e.to_string()),
    }
}
