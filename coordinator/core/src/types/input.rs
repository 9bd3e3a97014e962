//! The inputs of the state machine: requests, and the periodic cleanups that are called sweeps.

use super::request::Request;

/// Names a request to the shell; the state machine gives it back with the one reply it makes to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// Something that happens to the state machine. Sweeps and operator calls take the same way as a client's request.
#[derive(Debug, Clone)]
pub enum Input {
    /// Somebody asks.
    Request {
        /// Who is to be answered.
        ticket: Ticket,
        /// What is asked.
        request: Request,
    },
    /// It is time to look for what is due. Bounded per step: see [`Effect::SweepAgain`](super::Effect::SweepAgain).
    Sweep(Sweep),
}

/// The periodic sweeps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Sweep {
    /// Aborts what is past its deadline, and answers those who have waited long enough.
    Timeouts,
    /// Drops outcomes older than `transaction_meta_persist_time_in_hour`, and operators' acts beyond their retention.
    Expiry,
    /// Drops outcomes beyond N that are older than `gc_retention_seconds`.
    Gc,
    /// Shrinks clients idle for `client_retention_hours` to a tombstone.
    IdleClients,
    /// Goes on with calls that take several steps.
    Calls,
    /// Puts everything again, a page per step, for a store that is a log. A step that stops at its bound is to go on in a
    /// later batch; one that does not ends the round.
    Rewrite,
}

impl Sweep {
    /// Those that follow the clock; rewriting follows what is written.
    pub const ALL: [Self; 5] = [Self::Timeouts, Self::Expiry, Self::Gc, Self::IdleClients, Self::Calls];
}
