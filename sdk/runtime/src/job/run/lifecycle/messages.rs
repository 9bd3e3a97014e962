//! The inputs and outputs of the [`Lifecycle`](super::Lifecycle).

use std::time::Duration;

use ratified_protocol::TxnId;
use tokio::time::Instant;

use crate::{
    commit::{Flags, Nonce},
    connector::erased::Position,
    job::{JobError, JobReport},
};

/// An action gives the observation that it reads, or the one that its comment names. Any can also end in `Failed`, or
/// in `Finished` at a stop request.
pub(in crate::job) enum Action {
    ReadHolder,
    /// Gives `Started`.
    RunStartChecks,
    ReadFlags,
    ReadPeers(Scan),
    /// Starts the owner's heartbeat, and then gives the other `Peers`. Of two candidates, at least one sees the other.
    Announce(Scan),
    /// Removes the heartbeats of earlier owners, and gives `LastCommit`.
    BeginTerm,
    ReadLastCommit,
    /// Runs the checks that precede `open`, and moves the state from an earlier coordinator or sink. Gives `Prepared`.
    Prepare,
    /// Runs the job. Gives `Revoked` or `Stalled` if the copy must give it up.
    RunTurn {
        /// Any command after this one ends the turn. `None` if only a stop request can.
        revocable_after: Option<Nonce>,
    },
    /// Logs and stores the cause, and gives `StopStored`.
    StoreStop(ParkingCause),
    /// Releases the source and the client, and gives `Woke`.
    StandDown,
    /// Gives `Woke` at the next poll.
    Sleep,
    /// Gives `Woke` after this time.
    Wait(Duration),
    Return(Result<Option<JobReport<Position>>, JobError>),
}

/// How much to read about the other processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::job) enum Scan {
    /// Enough to tell whether the job is free.
    Least,
    /// The same, and the holder of the claim if no heartbeat is active.
    WithHolder,
    /// All heartbeats and claims.
    All,
}

pub(in crate::job) enum ParkingCause {
    Error(JobError),
    /// The copy has made no progress for this time.
    Stall(Duration),
}

/// The result of an [`Action`].
pub(in crate::job) enum Observation {
    Woke,
    /// The process that holds the job's claim.
    Holder(Option<String>),
    Started {
        last_commit: Option<TxnId>,
    },
    /// [`Facts::flags`] is current.
    FlagsRead,
    Peers(Peers),
    LastCommit {
        txn: Option<TxnId>,
        is_reset: bool, // The last command was `reset`, and nothing has been read since.
    },
    Prepared,
    /// A command needs the job.
    Revoked,
    /// The copy has made no progress for this time.
    Stalled(Duration),
    StopStored {
        /// This copy's stops since the job last made progress.
        earlier_stops: u32,
    },
    Failed(JobError),
    /// The input has ended, or the process is stopping.
    Finished(Option<JobReport<Position>>),
}

/// The other processes of the job.
#[derive(Debug, Clone, Default)]
pub(in crate::job) struct Peers {
    /// None has shown life for the timeout, or none holds a claim or a heartbeat.
    pub(in crate::job) is_free: bool,
    pub(in crate::job) is_claimed: bool,
    pub(in crate::job) has_beating_owner: bool,
    pub(in crate::job) has_command: bool,
    /// The owners and commands whose heartbeats have not timed out.
    pub(in crate::job) active: Vec<String>,
    /// All that have a heartbeat, also the dead ones.
    pub(in crate::job) with_heartbeat: Vec<String>,
    /// See [`Scan::WithHolder`].
    pub(in crate::job) holder: Option<String>,
}

impl Peers {
    /// A copy with neither a standby nor parking writes no heartbeat.
    pub(super) const fn has_only_claim(&self) -> bool {
        self.is_claimed && self.with_heartbeat.is_empty()
    }

    pub(super) const fn has_owner(&self) -> bool {
        self.has_beating_owner || self.has_only_claim()
    }
}

/// What is known at each observation.
#[derive(Debug, Clone)]
pub(in crate::job) struct Facts {
    pub(in crate::job) now: Instant,
    /// As they were last read or changed.
    pub(in crate::job) flags: Flags,
    pub(in crate::job) is_ready: bool,
    pub(in crate::job) is_stopping: bool,
}

/// A log line. A poll repeats it, so it is written only when it changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::job) enum Notice {
    /// With the processes that have the job.
    Waiting(Vec<String>),
    /// With the error.
    Unreachable(String),
    /// With the reason.
    Paused(String),
    Reset, // The job was reset, so this standby does not take over.
    TakesOver,
    GivesWay, // This copy gives the job to a command.
    Replaced, // Another process has taken the job.
}

impl Notice {
    /// The text of an outage's error can change with each attempt.
    pub(in crate::job) fn repeats(&self, earlier: &Self) -> bool {
        self == earlier || matches!((self, earlier), (Self::Unreachable(_), Self::Unreachable(_)))
    }
}

pub(in crate::job) struct Step {
    pub(in crate::job) notice: Option<Notice>,
    pub(in crate::job) action: Action,
}

impl Step {
    pub(super) const fn with(notice: Notice, action: Action) -> Self {
        Self { notice: Some(notice), action }
    }
}

impl From<Action> for Step {
    fn from(action: Action) -> Self {
        Self { notice: None, action }
    }
}
