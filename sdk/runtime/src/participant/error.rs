//! The errors of a participant, and their mapping from the coordinator's error codes.

use ratified_protocol::{ClientName, Code, Escaped, MaybeKnown, Outcome, ParticipantName, Problem, TxnId};
use thiserror::Error;

use crate::{
    connector::TxnContext,
    error::{ApiError, SinkError},
    pending::PendingError,
};

/// A participant failed to join a transaction or has stopped.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum ParticipantError {
    /// The owner's epoch is outdated, or unknown to the coordinator. Stop accepting work from that process of the
    /// owner.
    #[error("the epoch given for client {client} is not current: {problem}; stop accepting work from that owner")]
    Fenced {
        /// The client that owns the transaction.
        client: ClientName,
        /// The coordinator's error.
        problem: Box<Problem>,
    },
    /// An operator retired this participant: the coordinator no longer waits for its acknowledgements. Its transactions
    /// may therefore have finished without it.
    #[error(
        "{participant} is retired and may have missed decisions; check its staged data, then run `ratify reinstate`"
    )]
    Retired {
        /// The participant name.
        participant: ParticipantName,
    },
    /// The transaction cannot be joined, because its owner has already prepared it, or it is decided.
    #[error("cannot join transaction {txn_id} of {client}: {problem}; the owner must begin a new transaction")]
    TooLate {
        /// The client that owns the transaction.
        client: ClientName,
        /// The transaction id.
        txn_id: TxnId,
        /// The coordinator's error.
        problem: Box<Problem>,
    },
    /// This participant has already joined the transaction.
    #[error("transaction {txn_id} of {client} was already joined; use the existing branch or abort the transaction")]
    Twice {
        /// The client that owns the transaction.
        client: ClientName,
        /// The transaction id.
        txn_id: TxnId,
    },
    /// The transaction was aborted during a write. Its staged data is removed automatically.
    #[error("transaction {txn_id} of {client} was aborted; write its records in a new transaction")]
    Aborted {
        /// The client that owns the transaction.
        client: ClientName,
        /// The transaction id.
        txn_id: TxnId,
    },
    /// The transaction committed before this participant flushed, or the pending store was lost. The participant's
    /// records are missing from its sink.
    #[error(
        "transaction {txn_id} of {client} is committed, but {participant} has no flushed data for it; write the \
         missing records manually and acknowledge the transaction, or retire the participant"
    )]
    NotFlushed {
        /// The participant name.
        participant: ParticipantName,
        /// The client that owns the transaction.
        client: ClientName,
        /// The transaction id.
        txn_id: TxnId,
    },
    /// The coordinator has no outcome for a transaction with staged data. See
    /// [`ParticipantBuilder::on_forgotten`](super::ParticipantBuilder::on_forgotten).
    #[error(
        "the coordinator has no outcome for staged transaction {txn_id} of {client} ({code:?}); check the coordinator \
         URL, or set on_forgotten(LostPolicy::Skip) to continue and leave the data staged"
    )]
    Forgotten {
        /// The client that owns the transaction.
        client: ClientName,
        /// The transaction id.
        txn_id: TxnId,
        /// The coordinator's error.
        code: Code,
    },
    /// A coordinator request failed.
    #[error(transparent)]
    Coordinator(#[from] ApiError),
    /// The sink failed.
    #[error("{call}: {}", Escaped(&error.to_string()))]
    Sink {
        /// The sink method that failed.
        call: &'static str,
        /// The sink's error.
        error: SinkError,
    },
    /// The pending store failed.
    #[error(transparent)]
    Pending(#[from] PendingError),
    /// This release cannot decode an entry in the pending store.
    #[error("cannot decode an entry in the pending store: {why}; run the release that wrote it")]
    Undecodable {
        /// The decoding error.
        why: String,
    },
    /// The coordinator returned an outcome that this release does not support.
    #[error("transaction {txn_id} of {client} has the unsupported outcome {outcome}; upgrade the SDK")]
    OutcomeUnknown {
        /// The client that owns the transaction.
        client: ClientName,
        /// The transaction id.
        txn_id: TxnId,
        /// The outcome's name.
        outcome: MaybeKnown<Outcome>,
    },
    /// A background task panicked.
    #[error("the participant panicked; see the panic message, then open the participant again")]
    Panicked,
}

pub(super) fn to_participant_error(
    participant: &ParticipantName,
    txn: &TxnContext,
    error: ApiError,
) -> ParticipantError {
    let client = txn.client.clone();
    let txn_id = txn.txn_id;
    let ApiError::Rejected(problem) = error else { return error.into() };
    match problem.code.known() {
        Some(Code::Fenced | Code::EpochUnknown) => ParticipantError::Fenced { client, problem },
        Some(Code::ParticipantRetired) => ParticipantError::Retired { participant: participant.clone() },
        Some(Code::InvalidTxnState | Code::OutcomeAborted | Code::OutcomeCommitted) => {
            ParticipantError::TooLate { client, txn_id, problem }
        }
        Some(code @ (Code::TxnNotFound | Code::ClientNotFound | Code::OutcomeExpired)) => {
            ParticipantError::Forgotten { client, txn_id, code }
        }
        _ => ApiError::Rejected(problem).into(),
    }
}
