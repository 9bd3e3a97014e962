//! Builds one HTTP request, sends it, and reads its response before a deadline. Nothing here retries.

use std::sync::Arc;

use http::{
    Method,
    header::{ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HeaderValue},
};
use ratified_protocol::{KNOWN_HEADER, TRACE_HEADER, TraceParent};
use tokio::time::Instant;

use super::{response, response::RawResponse, transport::HttpTransport};
use crate::error::Cause;

/// The request headers that depend on the caller. Only calls with equal values can be batched together.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::api) struct CallerHeaders {
    /// `Ratified-Known`: the identity of the coordinator's store (its database) as the caller last saw it, so that the
    /// coordinator can detect that it was rolled back since.
    pub(in crate::api) known_store: Option<Arc<str>>,
    /// `Authorization`: the bearer token.
    pub(in crate::api) authorization: Option<HeaderValue>,
    pub(in crate::api) trace: Option<TraceParent>,
}

pub(in crate::api) fn build_post(url: reqwest::Url, caller: &CallerHeaders, body: Vec<u8>) -> reqwest::Request {
    build_request(Method::POST, url, caller, Some(body))
}

/// Builds a request with the protocol's headers. `body` must be JSON.
pub(in crate::api) fn build_request(
    method: Method,
    url: reqwest::Url,
    caller: &CallerHeaders,
    body: Option<Vec<u8>>,
) -> reqwest::Request {
    let mut request = reqwest::Request::new(method, url);
    let headers = request.headers_mut();
    headers.insert(ACCEPT, HeaderValue::from_static("application/json, application/problem+json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(known) = caller.known_store.as_ref().and_then(|known| HeaderValue::from_str(known).ok()) {
        headers.insert(KNOWN_HEADER, known);
    }
    if let Some(authorization) = &caller.authorization {
        headers.insert(AUTHORIZATION, authorization.clone());
    }
    if let Some(trace) = caller.trace.and_then(|trace| HeaderValue::try_from(trace.to_string()).ok()) {
        headers.insert(TRACE_HEADER, trace);
    }
    if let Some(body) = body {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        *request.body_mut() = Some(body.into());
    }
    request
}

/// Sends a request and reads its whole response, or fails at `deadline`.
pub(in crate::api) async fn fetch(
    transport: &dyn HttpTransport,
    request: reqwest::Request,
    deadline: Instant,
) -> Result<RawResponse, Cause> {
    let fetched = async { response::read(transport.execute(request).await?).await };
    tokio::time::timeout_at(deadline, fetched).await.unwrap_or_else(|_| Err(timeout_error()))
}

pub(in crate::api) fn timeout_error() -> Cause {
    Cause::new("the request timed out").attach(TimedOut)
}

/// Marks a [`Cause`] as a timeout, to which the retry loop adds the URL.
pub(in crate::api) struct TimedOut;
