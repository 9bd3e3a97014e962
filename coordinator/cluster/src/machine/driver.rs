//! Drives a machine: sends its command to etcd and passes it the response, until it is done. Retries, backoff and
//! the detection of a restored etcd are decided here, once for all machines.

use std::time::Duration;

use super::{Machine, MachineError, Progress};
use crate::etcd::{ErrorClass, EtcdError, OpResult, Revision, Txn, TxnResponse};

/// What the one who drives a machine does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NextAction<T> {
    /// Ask [`Driver::command`] and send it.
    Ask,
    /// Wait this long, then ask [`Driver::command`] and send it to the next endpoint.
    AskAnother(Duration),
    /// Authenticate, then as [`NextAction::AskAnother`].
    Login(Duration),
    /// It is done.
    Done(T),
}

/// A machine on its way. Times are those of any clock that never goes back, from any moment on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Driver<M> {
    machine: M,
    patience: Duration,
    /// When the command at hand was first sent.
    since: Option<Duration>,
    /// What was known when it was sent last.
    known: Revision,
    tries: u32,
    /// A read returned an old revision; a barrier decides whether it was stale or etcd has lost data.
    is_confirming: bool,
}

/// The first pause before something is asked again; doubled each time.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// The longest.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

impl<M: Machine> Driver<M> {
    /// Drives a machine whose every command is repeated for so long.
    pub const fn new(machine: M, patience: Duration) -> Self {
        Self { machine, patience, since: None, known: Revision(0), tries: 0, is_confirming: false }
    }

    /// Whether etcd may have lost data and the next command finds out. The caller should send nothing else meanwhile: writes
    /// would raise the revision and hide the loss.
    pub const fn is_confirming(&self) -> bool {
        self.is_confirming
    }

    /// What is to be sent now. `known` is the greatest revision that any answer has had so far, to whatever machine of this
    /// process.
    pub fn command(&mut self, now: Duration, known: Revision) -> Txn {
        self.since.get_or_insert(now);
        self.known = known;
        let txn = self.machine.command();
        if self.is_confirming { txn.barrier() } else { txn }
    }

    /// Takes what was heard of the command that was sent last. Answers to earlier ones must be dropped.
    ///
    /// # Errors
    /// See [`MachineError`].
    pub fn handle_response(
        &mut self,
        now: Duration,
        heard: Result<TxnResponse, EtcdError>,
    ) -> Result<NextAction<M::Done>, MachineError> {
        match heard {
            Ok(answer) if self.is_outdated(&answer) => self.suspect(),
            Ok(_) if self.is_confirming => {
                self.is_confirming = false;
                self.failed(now, EtcdError::Unanswered("an etcd member returned a stale read".to_owned()))
            }
            Ok(answer) => {
                (self.since, self.tries) = (None, 0);
                self.machine.answer(answer).map(|progress| match progress {
                    Progress::Goes => NextAction::Ask,
                    Progress::Done(done) => NextAction::Done(done),
                })
            }
            Err(fault) if fault.is_too_large() && self.machine.command().is_read_only() => {
                self.since = None;
                if self.machine.shrink() { Ok(NextAction::Ask) } else { Err(MachineError::Refused(fault.to_string())) }
            }
            Err(fault) => self.failed(now, fault),
        }
    }

    /// A put creates a revision, so it must exceed every revision known before it was sent.
    fn is_outdated(&self, answer: &TxnResponse) -> bool {
        answer.revision < self.known || (answer.revision == self.known && answer.results.contains(&OpResult::Put))
    }

    /// Only a read can be stale: everything else has passed through the Raft log.
    fn suspect(&mut self) -> Result<NextAction<M::Done>, MachineError> {
        if self.is_confirming || !self.machine.command().is_read_only() {
            return Err(MachineError::REVISION_DECREASED);
        }
        self.is_confirming = true;
        Ok(NextAction::Ask)
    }

    fn failed(&mut self, now: Duration, fault: EtcdError) -> Result<NextAction<M::Done>, MachineError> {
        let verdict = fault.classify();
        match verdict {
            ErrorClass::Refused => return Err(MachineError::Refused(fault.to_string())),
            ErrorClass::Restored => return self.suspect(),
            ErrorClass::Compacted => {
                self.since = None;
                return self.machine.compacted().map(|()| NextAction::Ask);
            }
            ErrorClass::Again | ErrorClass::Login => {}
        }
        let pause = LONGEST_PAUSE.min(FIRST_PAUSE.saturating_mul(1 << self.tries.min(10)));
        self.tries = self.tries.saturating_add(1);
        let since = *self.since.get_or_insert(now);
        if now.saturating_sub(since) >= self.patience {
            return Err(MachineError::TimedOut { patience: self.patience, last: fault });
        }
        Ok(if verdict == ErrorClass::Login { NextAction::Login(pause) } else { NextAction::AskAnother(pause) })
    }
}
