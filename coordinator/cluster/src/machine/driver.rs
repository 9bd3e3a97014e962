//! Handles retries, backoff and the detection of a restored etcd for any [`Machine`].
//!
//! The caller loops: it gets a transaction from [`Driver::command`], sends it to etcd, passes the result to
//! [`Driver::handle_response`], and follows the returned [`NextAction`].
//!
//! etcd's revision only decreases if etcd was restored from a snapshot. A read with an old revision can also come from
//! a stale etcd member. The driver therefore *confirms* the old revision with a *barrier*: a no-op that passes through
//! etcd's Raft log, and so cannot be stale.

use std::time::Duration;

use super::{Machine, MachineError, Progress};
use crate::etcd::{ErrorClass, EtcdError, OpResult, Revision, Txn, TxnResponse};

/// What the caller of a [`Driver`] must do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextAction<T> {
    /// Send [`Driver::command`] now.
    Send,
    /// Wait this long, then send [`Driver::command`] to the next etcd endpoint.
    SendToNextEndpoint(Duration),
    /// Authenticate, then continue as for [`NextAction::SendToNextEndpoint`].
    Login(Duration),
    /// The machine has finished with this result.
    Done(T),
}

/// A running [`Machine`] and its retry state.
///
/// Each `now` argument is a reading of one monotonic clock, whose origin does not matter.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Driver<M> {
    machine: M,
    /// How long each command is retried.
    timeout: Duration,
    /// When the current command was first sent, or `None` if it has not been sent.
    first_sent_at: Option<Duration>,
    /// The highest revision that this process had seen when the command was last sent.
    known_revision: Revision,
    /// The number of failed attempts since the machine last got a response. It sets the backoff.
    failures: u32,
    /// Whether a read returned an old revision, so that the next command is a barrier.
    is_confirming: bool,
}

/// Returns the delay that follows `earlier_delays` others. It doubles from 10 ms up to 500 ms.
///
/// The `backoff` crate is not used, because it reads the clock and a random generator for every delay.
pub fn retry_delay(earlier_delays: u32) -> Duration {
    const FIRST: Duration = Duration::from_millis(10);
    const LONGEST: Duration = Duration::from_millis(500);
    FIRST.saturating_mul(2_u32.saturating_pow(earlier_delays)).min(LONGEST)
}

impl<M: Machine> Driver<M> {
    /// Creates a driver that retries each of the machine's commands for up to `timeout`.
    pub const fn new(machine: M, timeout: Duration) -> Self {
        Self { machine, timeout, first_sent_at: None, known_revision: Revision(0), failures: 0, is_confirming: false }
    }

    /// Returns whether etcd may have lost data, which the next command checks.
    ///
    /// The caller should send nothing else meanwhile, because writes would raise the revision and hide the loss.
    pub const fn is_confirming(&self) -> bool {
        self.is_confirming
    }

    /// Returns the transaction to send now.
    ///
    /// `known_revision` is the highest revision in any response so far, to any machine in this process.
    pub fn command(&mut self, now: Duration, known_revision: Revision) -> Txn {
        self.first_sent_at.get_or_insert(now);
        self.known_revision = known_revision;
        let txn = self.machine.command();
        if self.is_confirming { txn.barrier() } else { txn }
    }

    /// Handles the result of the command that was sent last. The caller must drop responses to earlier sends.
    ///
    /// # Errors
    /// See [`MachineError`].
    pub fn handle_response(
        &mut self,
        now: Duration,
        result: Result<TxnResponse, EtcdError>,
    ) -> Result<NextAction<M::Done>, MachineError> {
        match result {
            Ok(response) if self.is_outdated(&response) => self.handle_old_revision(),
            // This is the response to the barrier, and its revision is current. etcd has lost nothing, so the earlier
            // read was merely stale. Retry that read on another member.
            Ok(_) if self.is_confirming => {
                self.is_confirming = false;
                self.handle_error(now, EtcdError::NoResponse("an etcd member returned a stale read".to_owned()))
            }
            Ok(response) => {
                self.first_sent_at = None;
                self.failures = 0;
                match self.machine.handle_response(response)? {
                    Progress::Continue => Ok(NextAction::Send),
                    Progress::Done(output) => Ok(NextAction::Done(output)),
                }
            }
            // The machine reads fewer keys. That is a new command, so its timeout starts over.
            Err(error) if error.is_too_large() && self.machine.command().is_read_only() => {
                self.first_sent_at = None;
                if self.machine.shrink() {
                    Ok(NextAction::Send)
                } else {
                    Err(MachineError::Rejected(error.to_string()))
                }
            }
            Err(error) => self.handle_error(now, error),
        }
    }

    /// Returns whether the response's revision is too old, given the revisions seen before the command was sent.
    fn is_outdated(&self, response: &TxnResponse) -> bool {
        // A put creates a revision, so its response must be strictly newer.
        response.revision < self.known_revision
            || (response.revision == self.known_revision && response.results.contains(&OpResult::Put))
    }

    /// Reports that etcd was restored, or schedules a barrier if a stale read could explain the old revision.
    fn handle_old_revision(&mut self) -> Result<NextAction<M::Done>, MachineError> {
        // Barriers and writes pass through the Raft log, so they cannot be stale.
        if self.is_confirming || !self.machine.command().is_read_only() {
            return Err(MachineError::REVISION_DECREASED);
        }
        self.is_confirming = true;
        Ok(NextAction::Send)
    }

    /// Schedules a retry, unless the error is permanent or the timeout has passed.
    fn handle_error(&mut self, now: Duration, error: EtcdError) -> Result<NextAction<M::Done>, MachineError> {
        let class = error.classify();
        match class {
            ErrorClass::Rejected => return Err(MachineError::Rejected(error.to_string())),
            // The command reads a revision that etcd reports as a future one, although etcd returned it earlier.
            ErrorClass::Restored => return self.handle_old_revision(),
            // etcd has discarded the revision that the command reads. The machine starts over if it can.
            ErrorClass::Compacted => {
                self.first_sent_at = None;
                self.machine.compacted()?;
                return Ok(NextAction::Send);
            }
            ErrorClass::Retry | ErrorClass::Login => {}
        }
        let backoff = retry_delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        let first_sent_at = *self.first_sent_at.get_or_insert(now);
        if now.saturating_sub(first_sent_at) >= self.timeout {
            return Err(MachineError::TimedOut { timeout: self.timeout, last: error });
        }
        Ok(if class == ErrorClass::Login {
            NextAction::Login(backoff)
        } else {
            NextAction::SendToNextEndpoint(backoff)
        })
    }
}
