//! The command line.

mod copies;
mod moving;
mod stores;

use std::{
    env,
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Args, Parser, Subcommand, ValueEnum};
use ratified_coordinator::{
    Config, Coordinator, Handle, LogFormat, Reloader, Sources, StartError, Supervisor, check_files, flush_log,
    issue_token, log_to_stderr, say_last, store::log::legacy::ensure_migrated,
};
use ratified_protocol::CallerName;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// It did not start: the configuration or what is stored was refused, the directory or the address is in use. A command
/// line that cannot be read ends with 2, as everywhere.
const EXIT_START: u8 = 1;
/// The disk or the file system refused something, at the start or later, or its only store was given up: a supervisor
/// may start it again.
const EXIT_STORAGE: u8 = 3;
/// Longest file that is read as a configuration.
const MAX_CONFIG_BYTES: u64 = 1 << 20;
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
        direction: moving::Direction,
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

#[derive(Debug, Args)]
struct Settings {
    /// TOML configuration file. `RATIFIED_<KEY>` variables and flags override it.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory of the embedded store.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Listen address; port 0 picks a free port.
    #[arg(long, value_name = "ADDR")]
    listen: Option<String>,
    /// Allow a non-loopback listen address without TLS or authentication.
    #[arg(long)]
    insecure_allow_remote: bool,
    /// Set a configuration key; repeatable.
    #[arg(long = "set", value_name = "KEY=VALUE", value_parser = parse_pair)]
    set: Vec<(String, String)>,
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

fn parse_pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("must be KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// Carries the command out.
pub(crate) fn run(cli: Cli) -> ExitCode {
    match cli.command {
        Command::CheckConfig { settings } => match settings.resolve() {
            Ok((config, sources)) => {
                let mut warnings = config.warnings();
                if config.uses_data_dir() {
                    warnings.extend(ensure_migrated(&config.data_dir).err().map(|e| e.to_string()));
                }
                print_warnings(&sources, warnings);
                print!("{}", config.describe());
                check_files(&config).map_or_else(|e| refuse(EXIT_START, &e.to_string()), |()| ExitCode::SUCCESS)
            }
            Err(problem) => refuse(EXIT_START, &problem),
        },
        Command::Restore { from, data_dir } => copies::restore(&from, &data_dir),
        Command::CheckStore { path } => copies::check(&path),
        Command::Move { direction, settings } => moving::relocate(&direction, &settings),
        Command::AcceptRestore { yes, settings } => moving::accept_restore(yes, &settings),
        Command::Token { name, out } => match issue_token(&name, &out) {
            Ok(entry) => {
                print!("{entry}");
                ExitCode::SUCCESS
            }
            Err(e) => refuse(EXIT_START, &format!("cannot write {}: {e}", out.display())),
        },
        Command::Serve { settings, port_file, log_format } => match settings.resolve() {
            Ok((config, sources)) => {
                if let Err(e) = log_to_stderr(log_format.into(), config.max_log_queue_bytes) {
                    return refuse(EXIT_START, &format!("cannot start logging: {e}"));
                }
                for warning in sources.warnings() {
                    tracing::warn!("{warning}");
                }
                for variable in sources.unknown_variables() {
                    tracing::warn!(variable, "{UNKNOWN_VARIABLE}");
                }
                let code = serve(config, port_file);
                flush_log();
                code
            }
            Err(problem) => refuse(EXIT_START, &problem),
        },
    }
}

fn print_warnings(sources: &Sources, more: Vec<String>) {
    let unknown = sources.unknown_variables().into_iter().map(|variable| format!("{variable}: {UNKNOWN_VARIABLE}"));
    for warning in unknown.chain(sources.warnings()).chain(more) {
        say_last(&format!("ratifyd: warning: {warning}"));
    }
}

fn refuse(code: u8, problem: &str) -> ExitCode {
    say_last(&format!("ratifyd: {problem}"));
    ExitCode::from(code)
}

impl Settings {
    fn resolve(&self) -> Result<(Config, Sources), String> {
        // No key has a name that this could turn another into.
        let named = |(name, value): (OsString, OsString)| (name.to_string_lossy().into_owned(), value);
        let mut sources = Sources { environment: env::vars_os().map(named).collect(), ..Sources::default() };
        if let Some(path) = &self.config {
            let text = read_config(path).map_err(|e| format!("{}: {e}", path.display()))?;
            sources.file = Some((path.clone(), text));
        }
        sources.flags = self.set.iter().map(|(key, value)| (key.clone(), value.into())).collect();
        if let Some(dir) = &self.data_dir {
            sources.flags.push(("data_dir".to_owned(), dir.into()));
        }
        if let Some(listen) = &self.listen {
            sources.flags.push(("listen".to_owned(), listen.into()));
        }
        if self.insecure_allow_remote {
            sources.flags.push(("insecure_allow_remote".to_owned(), "true".into()));
        }
        let config = sources.resolve().map_err(|e| e.to_string())?;
        Ok((config, sources))
    }
}

fn serve(config: Config, port_file: Option<PathBuf>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return refuse(EXIT_START, &format!("cannot start the async runtime: {e}")),
    };
    let code = runtime.block_on(serve_until_told(config, port_file.as_deref()));
    // The process ends with all its threads. A sync that never ends must not keep it, and who still asks etcd would panic in a runtime
    // that was shut down.
    std::mem::forget(runtime);
    code
}

async fn serve_until_told(config: Config, port_file: Option<&Path>) -> ExitCode {
    let mut told = match Told::new() {
        Ok(told) => told,
        Err(e) => return refuse(EXIT_START, &format!("cannot install signal handlers: {e}")),
    };
    // A file that may grow no further (`ulimit -f`) is an error of the store, which says so, and no end without a word.
    if let Err(e) = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw())) {
        return refuse(EXIT_START, &format!("cannot install signal handlers: {e}"));
    }
    let mut handle = match Coordinator::listen(config).await {
        Ok(handle) => handle,
        Err(e) => return refuse_start(&e),
    };
    let mut addresses = format!("{}\n", handle.local_addr());
    tracing::info!(address = %handle.local_addr(), "listening");
    if let Some(address) = handle.operator_addr() {
        tracing::info!(%address, "listening for operators");
        addresses.push_str(&format!("{address}\n"));
    }
    if let Some(path) = port_file
        && let Err(e) = write_atomically(path, &addresses)
    {
        return refuse(EXIT_STORAGE, &format!("cannot write {}: {e}", path.display()));
    }
    let reload = handle.reloader();
    tokio::select! {
        loaded = handle.loaded() => if let Err(e) = loaded {
            return refuse_start(&e);
        },
        () = told.until_stop(&reload) => return ExitCode::SUCCESS,
    }
    tracing::info!("ready");
    let supervisor = Supervisor::from_env();
    supervisor.ready().await;
    tokio::select! {
        _ = handle.wait() => {}
        () = told.until_stop(&reload) => {}
        () = supervisor.watch(async || handle.gets_on().await) => {}
    }
    supervisor.stopping().await;
    stop(handle).await
}

/// What signals say.
struct Told {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
}

impl Told {
    fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for SIGTERM or SIGINT; at each SIGHUP files are looked at again.
    async fn until_stop(&mut self, reload: &Reloader) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                _ = self.hang_up.recv() => reload.look(),
            }
        }
    }
}

fn refuse_start(error: &StartError) -> ExitCode {
    refuse(if error.is_of_the_disk() { EXIT_STORAGE } else { EXIT_START }, &error.to_string())
}

async fn stop(handle: Handle) -> ExitCode {
    match handle.shutdown().await {
        Ok(()) => {
            tracing::info!("stopped");
            ExitCode::SUCCESS
        }
        Err(failure) => refuse(EXIT_STORAGE, &failure.to_string()),
    }
}

/// Reads what was named as the configuration. A pipe would be waited for without an end, a device has none.
fn read_config(path: &Path) -> io::Result<String> {
    let found = fs::metadata(path)?;
    if !found.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if found.len() > MAX_CONFIG_BYTES {
        return Err(io::Error::other(format!("configuration file exceeds the limit of {MAX_CONFIG_BYTES} bytes")));
    }
    fs::read_to_string(path)
}

fn write_atomically(path: &Path, text: &str) -> io::Result<()> {
    let unfinished = path.with_extension("unfinished");
    fs::write(&unfinished, text)?;
    fs::rename(&unfinished, path)
}
