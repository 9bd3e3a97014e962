//! `ratifyd serve`: starts a coordinator, handles signals, and stops it.
//!
//! 1. Bind the listen addresses, and write them to the port file.
//! 2. Wait until the store is loaded, then notify systemd that the service is ready.
//! 3. Serve until SIGTERM or SIGINT, or until the coordinator fails. SIGHUP reloads tokens and certificates.
//! 4. Shut down gracefully.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::ExitCode,
};

use ratified_coordinator::{
    Config, Coordinator, Handle, StartError,
    spi::{Reloader, Supervisor},
};
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::{EXIT_START, EXIT_STORAGE, exit_code_for, exit_with_error};

/// All commands log under one target, by which operators can filter.
const LOG_TARGET: &str = "ratifyd::cli";

/// Runs a coordinator until it stops, and returns the exit code.
pub(super) fn serve(config: Config, port_file: Option<PathBuf>) -> ExitCode {
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => return exit_with_error(EXIT_START, &format!("cannot start the async runtime: {e}")),
    };
    let code = runtime.block_on(serve_until_stopped(config, port_file.as_deref()));
    // Leak the runtime, whose threads end with the process. Dropping it could wait forever for a stuck sync, and a
    // thread that is still sending a request to etcd would panic on a runtime that has shut down.
    std::mem::forget(runtime);
    code
}

async fn serve_until_stopped(config: Config, port_file: Option<&Path>) -> ExitCode {
    let mut signals = match Signals::install() {
        Ok(signals) => signals,
        Err(e) => return exit_with_error(EXIT_START, &format!("cannot install signal handlers: {e}")),
    };
    // By default, SIGXFSZ kills a process that exceeds its file size limit (`ulimit -f`), with no message. With a
    // handler installed, the write fails instead, and the store reports the error.
    if let Err(e) = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw())) {
        return exit_with_error(EXIT_START, &format!("cannot install signal handlers: {e}"));
    }
    let mut handle = match Coordinator::listen(config).await {
        Ok(handle) => handle,
        Err(e) => return exit_with_start_error(&e),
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
    let reloader = handle.reloader();
    tokio::select! {
        loaded = handle.loaded() => if let Err(e) = loaded {
            return exit_with_start_error(&e);
        },
        () = signals.wait_for_stop(&reloader) => return ExitCode::SUCCESS,
    }
    tracing::info!(target: LOG_TARGET, "ready");
    let supervisor = Supervisor::from_env();
    supervisor.ready().await;
    tokio::select! {
        // The coordinator has stopped by itself. `shut_down` reports the cause.
        _ = handle.wait() => {}
        () = signals.wait_for_stop(&reloader) => {}
        // Sends systemd's watchdog notifications while the coordinator is responsive.
        () = supervisor.watch(async || handle.is_responsive().await) => {}
    }
    supervisor.stopping().await;
    shut_down(handle).await
}

/// The signals that stop the coordinator or make it reload files.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
}

impl Signals {
    fn install() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for SIGTERM or SIGINT. Meanwhile, each SIGHUP reloads the token and certificate files.
    async fn wait_for_stop(&mut self, reloader: &Reloader) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                _ = self.hang_up.recv() => reloader.reload(),
            }
        }
    }
}

fn exit_with_start_error(error: &StartError) -> ExitCode {
    exit_with_error(exit_code_for(error.is_io_error()), &error.to_string())
}

async fn shut_down(handle: Handle) -> ExitCode {
    match handle.shutdown().await {
        Ok(()) => {
            tracing::info!(target: LOG_TARGET, "stopped");
            ExitCode::SUCCESS
        }
        Err(failure) => exit_with_error(EXIT_STORAGE, &failure.to_string()),
    }
}

/// Writes a temporary file and renames it, so that a process that polls `path` never reads a partial file.
fn write_atomically(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_extension("unfinished");
    fs::write(&temporary, text)?;
    fs::rename(&temporary, path)
}
