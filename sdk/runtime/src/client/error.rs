//! The errors of a [`Client`](super::Client). A transaction's id is *pending* from `begin` until `finish`.

use std::{fmt, path::PathBuf};

use ratified_protocol::{ClientName, EndReason, Escaped, MAX_PAYLOAD_BYTES, TxnId};
use thiserror::Error;

use super::LastCommit;
use crate::{
    error::{ApiError, Cause},
    pending::{MAX_PENDING_ENTRIES, PendingError},
};

const MAX_LISTED_IDS: usize = 10;
const MAX_PAYLOAD_CHARS: usize = 200;

/// Why a call of a [`Client`](super::Client) failed. The transaction stays pending, and
/// [`recover`](super::Client::recover) returns it. `Debug` prints the message too, so `main` can return it.
#[derive(Clone, Error)]
#[non_exhaustive]
pub enum TxnError {
    /// The commit may have happened. Keep its staged work.
    #[error(
        "the outcome of transaction {id} is unknown: {cause}. Keep its staged work, and call retry_commit or recover"
    )]
    #[non_exhaustive]
    OutcomeUnknown {
        /// The transaction.
        id: TxnId,
        /// The last failure.
        cause: ApiError,
    },
    /// The transaction will never commit.
    #[error(
        "transaction {id} was aborted{}; call recover to discard it, and repeat its work in a new one",
        format_reason(*.reason)
    )]
    #[non_exhaustive]
    Aborted {
        /// The transaction.
        id: TxnId,
        /// For example, a timeout.
        reason: Option<EndReason>,
    },
    /// An abort came too late.
    #[error("transaction {id} is committed, and cannot be aborted; call recover to publish it")]
    #[non_exhaustive]
    Committed {
        /// The transaction.
        id: TxnId,
    },
    /// Another copy has opened the client. [`recover`](super::Client::recover) returns the work that this one must
    /// discard.
    #[error("client {client} was opened by a newer copy, {}; stop this one", Escaped(.owner))]
    #[non_exhaustive]
    Fenced {
        /// The client's name.
        client: ClientName,
        /// The host and process id of the other copy.
        owner: String,
    },
    /// The outcome has expired at the coordinator, or was lost in a restore.
    #[error(
        "the outcome of transaction {id} has expired, or was lost in a restore of the coordinator. Check the \
         destination, publish or discard its work, and pass the id to Client::forget"
    )]
    #[non_exhaustive]
    OutcomeLost {
        /// The transaction.
        id: TxnId,
    },
    /// The coordinator has lost this client's state: its store (its database) was replaced, rolled back or restored.
    #[error(
        "client {client} has run before, but the coordinator has lost it or was restored; pending ids: {}. Check the \
         coordinator's URL. After `ratifyd restore`, run `ratify accept`. Otherwise compare the destination with the \
         coordinator, and delete {} to continue from what the coordinator has, which can repeat work. Cause: {cause}",
        format_ids(.pending),
        .file.display()
    )]
    #[non_exhaustive]
    StoreLost {
        /// The client's name.
        client: ClientName,
        /// The transactions whose outcomes are unknown.
        pending: Vec<TxnId>,
        /// The client's file in the pending directory.
        file: PathBuf,
        /// How the loss was detected.
        cause: Cause,
    },
    /// The coordinator was restored from a backup that lacks this client's latest commits.
    #[error(
        "the coordinator was restored, and it lacks the commit {newest} of client {client}. Its last one is {}, and \
         continuing from there repeats work; pending ids: {}. Find the true position in the destination, open the \
         client with accept_lost_commits({newest}), and commit that position. If the program keeps its position \
         elsewhere, or you have undone that work, start it with RATIFY_ACCEPT_LOST_COMMITS={newest}",
        format_commit(.restored.as_deref()),
        format_ids(.pending)
    )]
    #[non_exhaustive]
    CommitsLost {
        /// The client's name.
        client: ClientName,
        /// The newest commit that is known to be lost. Pass it to
        /// [`accept_lost_commits`](super::ClientBuilder::accept_lost_commits).
        newest: TxnId,
        /// The last commit in the backup.
        restored: Option<Box<LastCommit>>,
        /// The transactions that were unfinished.
        pending: Vec<TxnId>,
    },
    /// The payload has more than 64 KiB.
    #[error(
        "a payload of {bytes} bytes exceeds the limit of {MAX_PAYLOAD_BYTES}, so nothing was committed; stage the \
         data, and commit a reference to it"
    )]
    #[non_exhaustive]
    PayloadTooLarge {
        /// The encoded size.
        bytes: usize,
    },
    /// The payload cannot be written as JSON, or read as this type.
    #[error("the payload does not convert to or from JSON: {0}; check its type, or use the calls for bytes")]
    Payload(Cause),
    /// The id is finished, is in use by another task, or is not this client's.
    #[error("transaction {id} is finished, in use or unknown; look it up with Client::outcome")]
    #[non_exhaustive]
    NotPending {
        /// The transaction.
        id: TxnId,
    },
    /// Transactions were dropped, or never finished.
    #[error("the limit of {MAX_PENDING_ENTRIES} pending ids is reached; call recover, and finish each transaction")]
    TooManyPending,
    /// The pending directory is damaged, locked or unwritable. Open the client again once that is fixed.
    #[error("cannot use the pending directory: {0}")]
    Pending(PendingError),
    /// The coordinator is unavailable, or has rejected the request.
    #[error(transparent)]
    Coordinator(ApiError),
    /// The client is configured wrongly.
    #[error("{0}")]
    Setup(Cause),
}

impl TxnError {
    /// Returns whether this client can continue after [`recover`](super::Client::recover), as after an outage or a
    /// timeout.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::OutcomeUnknown { .. } | Self::Aborted { .. } | Self::Coordinator(ApiError::Unavailable { .. })
        )
    }

    pub(super) fn setup(message: impl fmt::Display) -> Self {
        Self::Setup(Cause::new(message.to_string()))
    }
}

impl From<PendingError> for TxnError {
    fn from(error: PendingError) -> Self {
        if matches!(error, PendingError::Full) { Self::TooManyPending } else { Self::Pending(error) }
    }
}

impl fmt::Debug for TxnError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn format_reason(reason: Option<EndReason>) -> String {
    reason.map(|reason| format!(" ({reason})")).unwrap_or_default()
}

fn format_commit(commit: Option<&LastCommit>) -> String {
    let Some(commit) = commit else { return "none".to_owned() };
    let payload: String = String::from_utf8_lossy(commit.payload_bytes()).chars().take(MAX_PAYLOAD_CHARS).collect();
    format!("{} with the payload {}", commit.id(), Escaped(&payload))
}

fn format_ids(ids: &[TxnId]) -> String {
    let first = Vec::from_iter(ids.iter().take(MAX_LISTED_IDS).map(TxnId::to_string)).join(", ");
    match ids.len() {
        0 => "none".to_owned(),
        1..=MAX_LISTED_IDS => first,
        count => format!("{first} and {} more", count - MAX_LISTED_IDS),
    }
}
