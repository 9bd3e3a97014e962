//! Builds HTTP responses. An error is sent as a [`Problem`], the API's `application/problem+json` body.

use axum::{
    body::Body,
    http::{HeaderValue, StatusCode, header},
    response::Response,
};
use ratified_protocol::{Code, PROBLEM_MEDIA_TYPE, Problem};
use serde::Serialize;

/// The `tracing` target. It is fixed instead of following the module path, because operators filter the log by it.
const LOG_TARGET: &str = "ratified_coordinator::http::shared::problem";

/// The `Retry-After` header of 429 and 503 responses.
const RETRY_AFTER_SECONDS: &str = "1";

/// The initial size of a JSON buffer. A response about one transaction fits without reallocating.
const INITIAL_BUFFER_BYTES: usize = 512;

/// Builds a JSON response. A body that cannot be serialized is a bug.
pub(crate) fn json_response<T: Serialize>(status: StatusCode, body: &T) -> Result<Response, Problem> {
    let mut bytes = Vec::with_capacity(INITIAL_BUFFER_BYTES);
    serde_json::to_writer(&mut bytes, body).map_err(|e| {
        tracing::error!(target: LOG_TARGET, error = %e, "cannot serialize a response");
        Problem::new(Code::StorageUnavailable, "cannot serialize the response; see the coordinator's log")
    })?;
    Ok(typed_response(status, "application/json", bytes))
}

pub(crate) fn error_response(problem: &Problem) -> Response {
    let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = typed_response(status, PROBLEM_MEDIA_TYPE, serde_json::to_vec(problem).unwrap_or_default());
    // The dispatcher reads this extension to count errors by code.
    if let Some(code) = problem.code.known() {
        response.extensions_mut().insert(code);
    }
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER_SECONDS));
    }
    response
}

pub(crate) fn empty_response(status: StatusCode) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
    response
}

pub(crate) fn typed_response(status: StatusCode, media_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

/// Returns the error for requests to a coordinator or partition that has stopped. `code` is the reason it stopped.
pub(crate) fn closed_problem(code: Code) -> Problem {
    let detail = match code {
        Code::ShuttingDown => "the coordinator is shutting down; retry the same request",
        // The preserver is the table of finished transactions' outcomes, from which a retry gets the same result.
        Code::TransactionPreserverClosed => {
            "the decision is durable, but the store failed before preserving the outcome; retry the same request"
        }
        _ => "the store failed and the request may or may not have taken effect; retry the same request",
    };
    Problem::new(code, detail)
}
