//! The outputs of the state machine: writes, responses and log events, which the server carries out.

use ratified_protocol::{
    ClientName, EndReason, Epoch, Generation, ParticipantName, ShortText, TxnId, TxnState, Verdict,
};

use super::{
    input::{Sweep, Ticket},
    record::{AuditRecord, Write},
    response::Answer,
};

/// Counts the steps that changed something durable. A reply that carries a revision must not leave before the batch
/// holding that revision is synced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision(pub u64);

/// Something the shell has to do. Effects of one step are carried out in order; none before the step's batch is synced
/// except replies whose revision already is.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Part of the batch.
    Persist(Write),
    /// Answer a request, once everything up to `after` is synced.
    Reply {
        /// Who is answered.
        ticket: Ticket,
        /// The newest unsynced step the answer may depend on.
        after: Revision,
        /// The answer.
        answer: Answer,
    },
    /// A transaction changed its state: one line in the log (PIP-31).
    Transition(Transition),
    /// A check was answered by one of its group: one line in the log (PIP-31).
    Checked(Box<CheckBackEvent>),
    /// A client has a new owner, or an old one was refused: one line in the log, once everything up to `after` is
    /// synced.
    Ownership {
        /// The newest unsynced step it may depend on.
        after: Revision,
        /// What happened.
        ownership: Ownership,
    },
    /// An operator's call took effect: one line in the log, beside its record.
    Audit(u64, Box<AuditRecord>),
    /// A sweep stopped at its bound; run it again in a later step.
    SweepAgain(Sweep),
}

/// A change of a transaction's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// Whose.
    pub client: ClientName,
    /// Which one.
    pub txn_id: TxnId,
    /// `None` = it was begun.
    pub from: Option<TxnState>,
    /// The new state.
    pub to: TxnState,
    /// Who or what decided; `None` before a decision.
    pub reason: Option<EndReason>,
}

/// The answer to a check that changed something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckBackEvent {
    /// Whose transaction.
    pub client: ClientName,
    /// Which one.
    pub txn_id: TxnId,
    /// Who was asked.
    pub group: ParticipantName,
    /// What it knew.
    pub answer: Verdict,
    /// The number of the check.
    pub number: u64,
    /// Which instance answered, as it said itself.
    pub by: Option<ShortText>,
}

/// Who holds a client, and who does not any more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ownership {
    /// Which client.
    pub client: ClientName,
    /// The current epoch.
    pub epoch: Epoch,
    /// Who holds it.
    pub owner: Option<ShortText>,
    /// Who held the epoch before.
    pub previous_owner: Option<ShortText>,
    /// What happened.
    pub event: OwnershipEvent,
}

/// What happened to the ownership of a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnershipEvent {
    /// `open` raised the epoch.
    Opened {
        /// The generation it was given.
        generation: Option<Generation>,
    },
    /// A call with a superseded epoch was refused.
    CallFenced {
        /// The epoch it carried.
        given: Epoch,
    },
    /// An `open` was refused: its incarnation was superseded, or its generation is smaller than the greatest seen.
    OpenFenced {
        /// Who asked.
        by: Option<ShortText>,
        /// The generation it carried.
        generation: Option<Generation>,
    },
}
