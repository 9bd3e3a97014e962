//! The inputs of the state machine: requests, and the periodic cleanups that are called sweeps.

use super::request::Request;

/// The correlation id of a request. Each request gets exactly one response, which carries the same ticket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// One input of the state machine. Sweeps and operator actions take the same path as a client's request.
#[derive(Debug, Clone)]
pub enum Input {
    /// A request from a client, a participant or an operator.
    Request {
        /// Matches the response to this request.
        ticket: Ticket,
        /// The parsed request.
        request: Request,
    },
    /// Runs one step of a sweep. If work remains, the step emits [`Effect::SweepAgain`](super::Effect::SweepAgain).
    Sweep(Sweep),
}

/// A background task. It does a bounded amount of work per step, so that requests can run between its steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Sweep {
    /// Aborts transactions that are past their deadline, and responds to long polls that have timed out.
    Timeouts,
    /// Removes outcomes older than `transaction_meta_persist_time_in_hour`, and audit records past their retention.
    Expiry,
    /// Removes a client's outcomes beyond the newest `transaction_meta_persist_count`, once they are older than
    /// `gc_retention_seconds`.
    Gc,
    /// Reduces clients that have been idle for `client_retention_hours` to tombstones.
    IdleClients,
    /// Continues the *paged requests*: calls that take several steps, such as an `open` that aborts many transactions.
    Calls,
    /// Compaction: writes every record again, one page per step, so that a log store can delete its older files.
    ///
    /// If the step emits `SweepAgain`, the round must continue in a later batch. Otherwise the round is complete.
    Compaction,
}

impl Sweep {
    /// The sweeps that run on a timer. `Compaction` is not among them, because the volume of writes drives compaction.
    pub const ALL: [Self; 5] = [Self::Timeouts, Self::Expiry, Self::Gc, Self::IdleClients, Self::Calls];
}
