//! Classifies an HTTP response for the retry loop (`retry.rs`): it is the coordinator's result, a reason to retry, or a
//! rejection that reveals nothing about the transaction.
//!
//! A proxy may respond in the coordinator's place. A response therefore counts only if it matches the request and
//! carries the `Ratified-Store` header, which identifies the coordinator's durable state.

use std::time::Duration;

use ratified_protocol::Code;

use super::{
    connection::response::RawResponse,
    request::{AnyResponse, DecodeResponse, Request},
};
use crate::error::{ApiError, Cause};

/// The result of one attempt at one URL.
pub(super) enum AttemptOutcome<T> {
    /// The result of the call, which is not retried.
    Final(Result<T, ApiError>),
    /// A transport error, a retryable status or a response that does not match. The request may have taken effect, and
    /// must be retried. `retry_after` is the response's `Retry-After` header.
    NoValidResponse { retry_after: Option<Duration>, cause: Cause },
    /// A 429. The caller backs off without trying the next URL, where it would hit the same limit.
    Throttled { retry_after: Option<Duration>, cause: Cause },
    /// A proxy or the coordinator's access check rejected the request. This reveals nothing about the transaction, and
    /// the same request may succeed once an operator has fixed the proxy or the credential.
    RejectedBeforeProcessing(ApiError),
}

impl<T> AttemptOutcome<T> {
    /// Returns whether the failure may be specific to this URL, so that the next one is worth trying.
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

/// For a `Final` outcome, the caller must still check the `Ratified-Store` header.
pub(super) fn classify_response(
    request: &Request<'_, AnyResponse>,
    decode: DecodeResponse,
    response: &mut RawResponse,
) -> AttemptOutcome<AnyResponse> {
    if (200..300).contains(&response.status) {
        return match decode(&mut response.body) {
            Ok(decoded) if (request.is_matching_response)(&decoded) => AttemptOutcome::Final(Ok(decoded)),
            Ok(_) => invalid_response(response, "the body does not match the request"),
            Err(error) => invalid_response(response, &error.to_string()),
        };
    }
    let problem = response.body.problem();
    // The status alone makes a response retryable, whether the coordinator or a proxy sent it.
    if is_retryable_status(response.status) {
        let cause = problem.map_or_else(|| Cause::new(format!("status {}", response.status)), Cause::new);
        let retry_after = response.retry_after;
        return if response.status == 429 {
            AttemptOutcome::Throttled { retry_after, cause }
        } else {
            AttemptOutcome::NoValidResponse { retry_after, cause }
        };
    }
    let problem = match problem {
        // The coordinator's error code always agrees with the HTTP status. For a code that this version does not know,
        // the status in the body is compared instead.
        Some(problem) if problem.code.known().map_or(problem.status, Code::status) == response.status => problem,
        // The header shows that the coordinator sent this error, but its body was cut off.
        None if response.store.is_some() && is_truncated(response.body.bytes()) => {
            return invalid_response(response, "the body is truncated");
        }
        _ => return AttemptOutcome::RejectedBeforeProcessing(not_the_coordinator(request.call, response)),
    };
    if problem.txn.as_ref().is_some_and(|txn| !(request.is_matching_txn)(txn)) {
        return invalid_response(response, "the error does not match the request");
    }
    let error = ApiError::Rejected(Box::new(problem));
    if matches!(response.status, 401 | 403) {
        AttemptOutcome::RejectedBeforeProcessing(error)
    } else {
        AttemptOutcome::Final(Err(error))
    }
}

fn is_truncated(body: &[u8]) -> bool {
    body.starts_with(b"{") && serde_json::from_slice::<serde::de::IgnoredAny>(body).is_err_and(|error| error.is_eof())
}

/// Returns whether the same request may succeed later: after a 5xx, Request Timeout, Too Early or Too Many Requests.
const fn is_retryable_status(status: u16) -> bool {
    status >= 500 || matches!(status, 408 | 425 | 429)
}

/// Reclassifies a `Final` result whose response lacks the `Ratified-Store` header.
///
/// A coordinator that is still loading its store sends no such header, but can already reject a malformed request. Any
/// other error is attributed to a proxy. A success is retried, unless the call works without a store.
pub(super) fn classify_without_store_header<T>(
    request: &Request<'_, T>,
    response: &RawResponse,
    result: Result<T, ApiError>,
) -> AttemptOutcome<T> {
    match result {
        Ok(decoded) if !request.requires_store_header => AttemptOutcome::Final(Ok(decoded)),
        Ok(_) => invalid_response(response, "the Ratified-Store header is missing"),
        Err(error) => match error.code() {
            Some(
                Code::InvalidArgument
                | Code::RouteNotFound
                | Code::MethodNotAllowed
                | Code::UnsupportedMediaType
                | Code::TooLarge,
            ) => AttemptOutcome::RejectedBeforeProcessing(error),
            _ => AttemptOutcome::RejectedBeforeProcessing(not_the_coordinator(request.call, response)),
        },
    }
}

pub(super) fn invalid_response<T>(response: &RawResponse, reason: &str) -> AttemptOutcome<T> {
    let cause = Cause::new(format!("invalid response with status {}: {reason}", response.status));
    AttemptOutcome::NoValidResponse { retry_after: response.retry_after, cause }
}

pub(super) fn not_the_coordinator(call: &'static str, response: &RawResponse) -> ApiError {
    ApiError::NotTheCoordinator { call, status: response.status, begins: response.body.excerpt() }
}
