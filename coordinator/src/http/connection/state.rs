//! Tracks whether a connection is idle, handling a request or sending a response.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

/// No request runs: nothing, or not all of a head, has come.
const WAITING: u8 = 0;
/// A request runs, or its body is being read.
const RUNNING: u8 = 1;
/// It is answered, and the answer may not have left yet.
const ANSWERED: u8 = 2;
/// Nothing more will be said.
const ENDING: u8 = 3;

/// How far a connection is, for all that serve it.
#[derive(Debug, Default)]
pub(crate) struct ConnectionState {
    phase: AtomicU8,
    has_unread_input: AtomicBool,
}

impl ConnectionState {
    pub(crate) fn begin_request(&self) {
        self.phase.store(RUNNING, Ordering::Relaxed);
    }

    pub(crate) fn mark_responded(&self) {
        self.phase.store(ANSWERED, Ordering::Relaxed);
    }

    /// The sender has not come to the end of what it sends: when its answer is sent, what follows has to be read, since a
    /// connection that is closed with something unread takes back what was said last.
    pub(crate) fn mark_unread_input(&self) {
        self.has_unread_input.store(true, Ordering::Relaxed);
    }

    /// Whether nobody loses an answer when the connection is cut.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.phase.load(Ordering::Relaxed), WAITING | ENDING)
    }

    pub(crate) fn is_awaiting_request(&self) -> bool {
        self.phase.load(Ordering::Relaxed) == WAITING
    }

    pub(crate) fn has_unread_input(&self) -> bool {
        self.has_unread_input.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_closing(&self) {
        self.phase.store(ENDING, Ordering::Relaxed);
    }

    pub(crate) fn mark_flushed(&self) {
        let _ = self.phase.compare_exchange(ANSWERED, WAITING, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// Of an answer whose body is still being made when it begins to leave.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamedBody;
