//! Tracks whether a connection is idle, handling a request or sending a response.
//!
//! For each request, the phase goes from `AWAITING_REQUEST` to `HANDLING`, to `RESPONDING` and back. It ends at
//! `CLOSING`. The listener uses the phase to close idle connections at shutdown. It also recognizes the HTTP parser's
//! own error responses by it: they are the only writes during `AWAITING_REQUEST`.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

/// No complete request head has arrived.
const AWAITING_REQUEST: u8 = 0;
/// A request is being handled, which includes reading its body.
const HANDLING: u8 = 1;
/// The response is complete, but may not be flushed yet.
const RESPONDING: u8 = 2;
/// The write side is shut down.
const CLOSING: u8 = 3;

/// The phase of a connection, shared by its task, its stream and its requests.
#[derive(Debug, Default)]
pub(crate) struct ConnectionState {
    phase: AtomicU8,
    has_unread_input: AtomicBool,
}

impl ConnectionState {
    pub(crate) fn begin_request(&self) {
        self.phase.store(HANDLING, Ordering::Relaxed);
    }

    pub(crate) fn mark_responded(&self) {
        self.phase.store(RESPONDING, Ordering::Relaxed);
    }

    /// Records that the client may still be sending. The stream then discards input for a while before it closes,
    /// because closing with unread input resets the connection, which can destroy the last response.
    pub(crate) fn mark_unread_input(&self) {
        self.has_unread_input.store(true, Ordering::Relaxed);
    }

    /// Returns whether the connection can be dropped without losing a response.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.phase.load(Ordering::Relaxed), AWAITING_REQUEST | CLOSING)
    }

    pub(crate) fn is_awaiting_request(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == AWAITING_REQUEST
    }

    pub(crate) fn has_unread_input(&self) -> bool {
        self.has_unread_input.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_closing(&self) {
        self.phase.store(CLOSING, Ordering::Relaxed);
    }

    /// Ends the `RESPONDING` phase. A flush in any other phase changes nothing.
    pub(crate) fn mark_flushed(&self) {
        let _ = self.phase.compare_exchange(RESPONDING, AWAITING_REQUEST, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// Marks a response whose body is produced while it is sent, such as a backup. Normally the listener calls
/// [`ConnectionState::mark_responded`] when the handler returns. For a response with this extension it does not, and
/// the body makes that call when it ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamedBody;
