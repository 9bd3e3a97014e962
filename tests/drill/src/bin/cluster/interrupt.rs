//! Ctrl-C, or SIGTERM: the drill ends after the fault that is under way, and says what it has found. Whoever sends another one
//! does not wait for that.

use std::{
    process::exit,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use ratified_servers::process::{children_of, kill_family};
use tokio::signal::unix::{SignalKind, signal};

/// As a shell reports a program that Ctrl-C has ended.
const EXIT_INTERRUPTED: i32 = 130;

pub(crate) struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    /// Heeds the signals from now on.
    pub(crate) fn listen() -> Self {
        let is_heard = Arc::<AtomicBool>::default();
        tokio::spawn(handle_signals(is_heard.clone()));
        Self(is_heard)
    }

    pub(crate) fn is_requested(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

async fn handle_signals(is_heard: Arc<AtomicBool>) {
    // Without a handler a signal ends the drill at once, as it does any program.
    let signals = (signal(SignalKind::interrupt()), signal(SignalKind::terminate()));
    let (Ok(mut interrupt), Ok(mut terminate)) = signals else { return };
    loop {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        if is_heard.swap(true, Ordering::SeqCst) {
            // They do not hear of the terminal's signals, and nobody else would end them.
            children_of(std::process::id()).into_iter().for_each(kill_family);
            exit(EXIT_INTERRUPTED);
        }
        eprintln!("stopping after this fault to check the output; press Ctrl-C again to stop immediately");
    }
}
