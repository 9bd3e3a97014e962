//! Classifies an HTTP response: the coordinator's result, a reason to retry, or a rejection that says nothing about the
//! transaction.
//!
//! A proxy may respond in the coordinator's place. A response therefore counts only if it matches the request and
//! identifies the coordinator's store.

use std::time::Duration;

use ratified_protocol::Code;

use super::{
    connection::response::RawResponse,
    request::{AnyResponse, DecodeResponse, Request},
};
use crate::error::{ApiError, Cause};

/// What one attempt came to.
pub(super) enum AttemptOutcome<T> {
    /// The coordinator's answer.
    Final(Result<T, ApiError>),
    /// No answer: it must be asked again, not before `after` if given.
    NoValidResponse { after: Option<Duration>, cause: Cause },
    /// As much was asked already as is taken: the next one would say no other.
    Throttled { after: Option<Duration>, cause: Cause },
    /// A definite refusal, but not a word about the transaction: it may be gone as soon as somebody mends what is in front.
    RejectedBeforeProcessing(ApiError),
}

impl<T> AttemptOutcome<T> {
    /// Whether another URL of the coordinator may say more.
    pub(super) const fn is_endpoint_failure(&self) -> bool {
        matches!(
            self,
            Self::NoValidResponse { .. } | Self::RejectedBeforeProcessing(ApiError::NotTheCoordinator { .. })
        )
    }

    pub(super) fn cause(&self) -> Cause {
        match self {
            Self::NoValidResponse { cause, .. } | Self::Throttled { cause, .. } => cause.clone(),
            Self::RejectedBeforeProcessing(error) | Self::Final(Err(error)) => Cause::new(error.clone()),
            Self::Final(Ok(_)) => Cause::new("answered"),
        }
    }
}

pub(super) fn classify_response(
    question: &Request<'_, AnyResponse>,
    read: DecodeResponse,
    reply: &mut RawResponse,
) -> AttemptOutcome<AnyResponse> {
    if (200..300).contains(&reply.status) {
        return match read(&mut reply.body) {
            Ok(answer) if (question.is_matching_response)(&answer) => AttemptOutcome::Final(Ok(answer)),
            Ok(_) => invalid_response(reply, "the body does not match the request"),
            Err(error) => invalid_response(reply, &error.to_string()),
        };
    }
    let problem = reply.body.problem();
    // The class of the status decides what kind of answer it is, whoever gave it.
    if is_retryable_status(reply.status) {
        let cause = problem.map_or_else(|| Cause::new(format!("status {}", reply.status)), Cause::new);
        let after = reply.retry_after;
        return if reply.status == 429 {
            AttemptOutcome::Throttled { after, cause }
        } else {
            AttemptOutcome::NoValidResponse { after, cause }
        };
    }
    let problem = match problem {
        Some(problem) if problem.code.known().map_or(problem.status, Code::status) == reply.status => problem,
        None if reply.store.is_some() && is_truncated(reply.body.bytes()) => {
            return invalid_response(reply, "the body is truncated");
        }
        _ => return AttemptOutcome::RejectedBeforeProcessing(not_the_coordinator(question.call, reply)),
    };
    if problem.txn.as_ref().is_some_and(|txn| !(question.is_matching_txn)(txn)) {
        return invalid_response(reply, "the error does not match the request");
    }
    let refused = ApiError::Refused(Box::new(problem));
    if matches!(reply.status, 401 | 403) {
        AttemptOutcome::RejectedBeforeProcessing(refused)
    } else {
        AttemptOutcome::Final(Err(refused))
    }
}

fn is_truncated(body: &[u8]) -> bool {
    body.starts_with(b"{") && serde_json::from_slice::<serde::de::IgnoredAny>(body).is_err_and(|error| error.is_eof())
}

/// Statuses after which the same request may succeed: 5xx, and those by which a proxy says that it came at a bad time.
const fn is_retryable_status(status: u16) -> bool {
    status >= 500 || matches!(status, 408 | 425 | 429)
}

/// An answer that does not name its store. A coordinator that is loading may refuse so what no store has to be asked
/// about; all else is not the coordinator's, or not to be acted on.
pub(super) fn classify_without_store_header<T>(
    question: &Request<'_, T>,
    reply: &RawResponse,
    answer: Result<T, ApiError>,
) -> AttemptOutcome<T> {
    match answer {
        Ok(answer) if !question.requires_store_header => AttemptOutcome::Final(Ok(answer)),
        Ok(_) => invalid_response(reply, "the Ratified-Store header is missing"),
        Err(error) => match error.code() {
            Some(
                Code::InvalidArgument
                | Code::RouteNotFound
                | Code::MethodNotAllowed
                | Code::UnsupportedMediaType
                | Code::TooLarge,
            ) => AttemptOutcome::RejectedBeforeProcessing(error),
            _ => AttemptOutcome::RejectedBeforeProcessing(not_the_coordinator(question.call, reply)),
        },
    }
}

pub(super) fn invalid_response<T>(reply: &RawResponse, why: &str) -> AttemptOutcome<T> {
    let cause = Cause::new(format!("invalid response with status {}: {why}", reply.status));
    AttemptOutcome::NoValidResponse { after: reply.retry_after, cause }
}

pub(super) fn not_the_coordinator(call: &'static str, reply: &RawResponse) -> ApiError {
    ApiError::NotTheCoordinator { call, status: reply.status, begins: reply.body.excerpt() }
}
