//! Handles Ctrl-C and SIGTERM. After the first signal, the test finishes the current fault and prints its report.
//! A second signal kills all child processes and exits at once.

use std::{
    process::exit,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ratified_servers::process::{children_of, kill_with_children};
use tokio::signal::unix::{SignalKind, signal};

/// The exit code that a shell reports after Ctrl-C: 128 + SIGINT.
const EXIT_INTERRUPTED: i32 = 130;

/// A flag that the first signal sets.
pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Starts a task that handles the signals.
    pub(crate) fn listen() -> Self {
        let is_requested = Arc::<AtomicBool>::default();
        tokio::spawn(handle_signals(is_requested.clone()));
        Self(is_requested)
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

async fn handle_signals(is_requested: Arc<AtomicBool>) {
    // If a handler cannot be installed, the signal keeps its default action and ends the process.
    let interrupt = signal(SignalKind::interrupt());
    let terminate = signal(SignalKind::terminate());
    let (Ok(mut interrupt), Ok(mut terminate)) = (interrupt, terminate) else { return };
    loop {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        let is_second_signal = is_requested.swap(true, Ordering::SeqCst);
        if is_second_signal {
            // The children do not get the terminal's signals, and `exit` runs no destructors that would stop them.
            children_of(std::process::id()).into_iter().for_each(kill_with_children);
            exit(EXIT_INTERRUPTED);
        }
        eprintln!("stopping after this fault to check the output; press Ctrl-C again to stop immediately");
    }
}
