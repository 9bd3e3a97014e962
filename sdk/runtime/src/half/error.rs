//! The errors of sending, deciding and looking up a half message, and their mapping from the coordinator's error codes.

use std::fmt;

use ratified_protocol::{ClientName, Code, EndReason, Escaped, IdError, MaybeKnown, Problem};
use thiserror::Error;

use super::HalfId;
use crate::error::{ApiError, SinkError};

/// Why a half message could not be sent, decided or looked up.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum HalfError {
    /// The group and instance do not form a valid client name.
    #[error("`{group}~{instance}` {why}; rename the group or the instance")]
    Name {
        /// The group.
        group: String,
        /// The instance.
        instance: String,
        /// The violated naming rule.
        why: IdError,
    },
    /// A setting is out of range.
    #[error("{key} must be {bounds}")]
    OutOfBounds {
        /// The setting.
        key: &'static str,
        /// The valid range.
        bounds: &'static str,
    },
    /// Another process opened the same instance name. This process must stop.
    #[error("another process has opened {client}: {problem}. Give each running process its own instance name")]
    Fenced {
        /// The instance.
        client: ClientName,
        /// The coordinator's response.
        problem: Box<Problem>,
    },
    /// The message was already discarded. If the local transaction committed, send it again or compensate.
    #[error(
        "the message {id} was discarded{}; if its local transaction committed, send it again",
        reason_suffix(end_reason.as_ref())
    )]
    Discarded {
        /// The message.
        id: HalfId,
        /// The reason for the abort.
        end_reason: Option<MaybeKnown<EndReason>>,
    },
    /// The message was already committed and cannot be rolled back.
    #[error("the message {id} is committed and cannot be rolled back; send a compensating message")]
    Committed {
        /// The message.
        id: HalfId,
    },
    /// The message was never sent or its outcome has expired. This implies nothing about the local transaction.
    #[error("the coordinator has no record of message {id} ({code:?}); look up its outcome in the local database")]
    NotKnown {
        /// The message.
        id: HalfId,
        /// The coordinator's error code.
        code: Code,
    },
    /// The coordinator was unreachable or rejected the request.
    #[error(transparent)]
    Coordinator(#[from] ApiError),
    /// The sink failed. A message that was being sent is aborted. A decided message is kept, and is applied once the
    /// sink is fixed and an instance of the group opens.
    #[error("{call}: {}", Escaped(&error.to_string()))]
    Sink {
        /// The sink method.
        call: &'static str,
        /// The sink's error.
        error: SinkError,
    },
    /// The sink's handle cannot be encoded or decoded.
    #[error("cannot store or read the sink's handle: {why}. Check that all instances of the group use the same sink")]
    Handle {
        /// The cause.
        why: String,
    },
}

fn reason_suffix(reason: Option<&MaybeKnown<EndReason>>) -> impl fmt::Display {
    reason.map_or_else(String::new, |reason| format!(" ({reason})"))
}

pub(super) fn to_half_error(id: &HalfId, error: ApiError) -> HalfError {
    let ApiError::Rejected(problem) = error else { return error.into() };
    match problem.code.known() {
        Some(Code::Fenced | Code::EpochUnknown) => HalfError::Fenced { client: id.client.clone(), problem },
        Some(Code::OutcomeAborted) => {
            HalfError::Discarded { id: id.clone(), end_reason: problem.txn.and_then(|txn| txn.end_reason) }
        }
        Some(Code::OutcomeCommitted) => HalfError::Committed { id: id.clone() },
        Some(code @ (Code::TxnNotFound | Code::ClientNotFound | Code::OutcomeExpired)) => {
            HalfError::NotKnown { id: id.clone(), code }
        }
        _ => ApiError::Rejected(problem).into(),
    }
}
