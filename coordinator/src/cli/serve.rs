//! `ratifyd serve`: starts a coordinator, handles signals, and stops it.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
};

use ratified_coordinator::{Config, Coordinator, Handle, Reloader, StartError, Supervisor};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{EXIT_START, EXIT_STORAGE, exit_with_error};

/// All commands log under one target, by which operators can filter.
const LOG_TARGET: &str = "ratifyd::cli";

pub(super) fn serve(config: Config, port_file: Option<PathBuf>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return exit_with_error(EXIT_START, &format!("cannot start the async runtime: {e}")),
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
        Err(e) => return exit_with_error(EXIT_START, &format!("cannot install signal handlers: {e}")),
    };
    // A file that may grow no further (`ulimit -f`) is an error of the store, which says so, and no end without a word.
    if let Err(e) = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw())) {
        return exit_with_error(EXIT_START, &format!("cannot install signal handlers: {e}"));
    }
    let mut handle = match Coordinator::listen(config).await {
        Ok(handle) => handle,
        Err(e) => return refuse_start(&e),
    };
    let mut addresses = format!("{}\n", handle.local_addr());
    tracing::info!(target: LOG_TARGET, address = %handle.local_addr(), "listening");
    if let Some(address) = handle.operator_addr() {
        tracing::info!(target: LOG_TARGET, %address, "listening for operators");
        addresses.push_str(&format!("{address}\n"));
    }
    if let Some(path) = port_file
        && let Err(e) = write_atomically(path, &addresses)
    {
        return exit_with_error(EXIT_STORAGE, &format!("cannot write {}: {e}", path.display()));
    }
    let reload = handle.reloader();
    tokio::select! {
        loaded = handle.loaded() => if let Err(e) = loaded {
            return refuse_start(&e);
        },
        () = told.until_stop(&reload) => return ExitCode::SUCCESS,
    }
    tracing::info!(target: LOG_TARGET, "ready");
    let supervisor = Supervisor::from_env();
    supervisor.ready().await;
    tokio::select! {
        _ = handle.wait() => {}
        () = told.until_stop(&reload) => {}
        () = supervisor.watch(async || handle.is_responsive().await) => {}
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
                _ = self.hang_up.recv() => reload.reload(),
            }
        }
    }
}

fn refuse_start(error: &StartError) -> ExitCode {
    exit_with_error(if error.is_io_error() { EXIT_STORAGE } else { EXIT_START }, &error.to_string())
}

async fn stop(handle: Handle) -> ExitCode {
    match handle.shutdown().await {
        Ok(()) => {
            tracing::info!(target: LOG_TARGET, "stopped");
            ExitCode::SUCCESS
        }
        Err(failure) => exit_with_error(EXIT_STORAGE, &failure.to_string()),
    }
}

fn write_atomically(path: &Path, text: &str) -> io::Result<()> {
    let unfinished = path.with_extension("unfinished");
    fs::write(&unfinished, text)?;
    fs::rename(&unfinished, path)
}
