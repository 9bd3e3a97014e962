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

/// What a request says of its caller.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::api) struct CallerHeaders {
    /// The store that it knows.
    pub(in crate::api) known_store: Option<Arc<str>>,
    /// Who it is.
    pub(in crate::api) authorization: Option<HeaderValue>,
    /// In which span it calls.
    pub(in crate::api) trace: Option<TraceParent>,
}

/// A request with this body that says so.
pub(in crate::api) fn build_post(url: reqwest::Url, says: &CallerHeaders, body: Vec<u8>) -> reqwest::Request {
    build_request(Method::POST, url, says, Some(body))
}

pub(in crate::api) fn build_request(
    method: Method,
    url: reqwest::Url,
    says: &CallerHeaders,
    body: Option<Vec<u8>>,
) -> reqwest::Request {
    let mut request = reqwest::Request::new(method, url);
    let headers = request.headers_mut();
    headers.insert(ACCEPT, HeaderValue::from_static("application/json, application/problem+json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(known) = says.known_store.as_ref().and_then(|known| HeaderValue::from_str(known).ok()) {
        headers.insert(KNOWN_HEADER, known);
    }
    if let Some(authorization) = &says.authorization {
        headers.insert(AUTHORIZATION, authorization.clone());
    }
    if let Some(trace) = says.trace.and_then(|trace| HeaderValue::try_from(trace.to_string()).ok()) {
        headers.insert(TRACE_HEADER, trace);
    }
    if let Some(body) = body {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        *request.body_mut() = Some(body.into());
    }
    request
}

/// Sends a request and reads its answer, within bounds.
pub(in crate::api) async fn fetch(
    transport: &dyn HttpTransport,
    request: reqwest::Request,
    end: Instant,
) -> Result<RawResponse, Cause> {
    let fetched = async { response::read(transport.execute(request).await?).await };
    tokio::time::timeout_at(end, fetched).await.unwrap_or_else(|_| Err(timeout_error()))
}

/// Why there is no answer when it did not come by the end.
pub(in crate::api) fn timeout_error() -> Cause {
    Cause::new("the request timed out").attach(TimedOut)
}

pub(in crate::api) struct TimedOut;
