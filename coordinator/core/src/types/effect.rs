//! The outputs of the coordinator's state machine: writes, responses and log events.
//!
//! The state machine does no I/O. It handles one input per *step*, and returns effects for its caller to carry out. The
//! caller writes the changes of several steps as one atomic *batch*.

use ratified_protocol::{
    ClientName, EndReason, Epoch, Generation, ParticipantName, ShortText, TxnId, TxnState, Verdict,
};

use super::{
    input::{Sweep, Ticket},
    record::{AuditRecord, Write},
    response::MachineResponse,
};

/// The sequence number of a step that changed durable state.
///
/// Memory is ahead of the store. Each response therefore names the revision that it depends on, and the caller holds
/// the response until the batch with that revision is synced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revision(pub u64);

/// An instruction to the state machine's caller.
///
/// The caller carries out the effects of a step in order, after the step's batch is synced. Only an effect whose
/// `after` revision is already synced may be carried out earlier.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Adds a write to the current batch.
    Persist(Write),
    /// Sends a response, once every revision up to `after` is synced.
    Reply {
        /// The correlation id of the request.
        ticket: Ticket,
        /// The newest revision that the response may depend on.
        after: Revision,
        /// The response.
        response: MachineResponse,
    },
    /// Logs a change of a transaction's state.
    Transition(Transition),
    /// Logs a producer group's response to a request for the outcome of a PREPARED transaction.
    CheckBack(Box<CheckBackEvent>),
    /// Logs that a client has a new owner or that an old owner was fenced, once every revision up to `after` is synced.
    Ownership {
        /// The newest revision that the event may depend on.
        after: Revision,
        /// The event to log.
        ownership: Ownership,
    },
    /// Logs an operator action that took effect. The number is that of its record in the audit log.
    Audit(u64, Box<AuditRecord>),
    /// Reports that a sweep (a background cleanup) reached its limit for one step. The caller must run it again.
    SweepAgain(Sweep),
}

/// A change of a transaction's state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transition {
    /// The client that owns the transaction.
    pub client: ClientName,
    /// The transaction's id.
    pub txn_id: TxnId,
    /// The previous state, or `None` if the transaction has just begun.
    pub from: Option<TxnState>,
    /// The new state.
    pub to: TxnState,
    /// What caused the decision, or `None` if the transaction is undecided.
    pub reason: Option<EndReason>,
}

/// A response to a check-back, in which the coordinator asks a group of producers for the outcome of a PREPARED
/// transaction. Only a response that changes the state produces this event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckBackEvent {
    /// The client that owns the transaction.
    pub client: ClientName,
    /// The transaction's id.
    pub txn_id: TxnId,
    /// The group that received the check.
    pub group: ParticipantName,
    /// The group's response: COMMIT, ABORT or UNKNOWN.
    pub verdict: Verdict,
    /// The number of the check for this transaction, from 1.
    pub number: u64,
    /// The name that the responding instance gave for itself.
    pub by: Option<ShortText>,
}

/// An ownership event, with the client's current and previous owners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ownership {
    /// The client's name.
    pub client: ClientName,
    /// The current epoch.
    pub epoch: Epoch,
    /// The owner of the current epoch.
    pub owner: Option<ShortText>,
    /// The owner of the previous epoch.
    pub previous_owner: Option<ShortText>,
    /// The kind of event.
    pub event: OwnershipEvent,
}

/// A change of a client's owner, or a rejected request from a superseded owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnershipEvent {
    /// An `open` raised the epoch.
    Opened {
        /// The generation in the request. It is the owner's own fencing token, such as an attempt number.
        generation: Option<Generation>,
    },
    /// A request with a superseded epoch was rejected.
    CallFenced {
        /// The epoch in the request.
        given: Epoch,
    },
    /// An `open` was rejected: a later `open` had superseded it, its generation was below the greatest seen, or its
    /// `ifEpoch` condition failed.
    OpenFenced {
        /// The owner name in the request.
        by: Option<ShortText>,
        /// The generation in the request.
        generation: Option<Generation>,
    },
}
