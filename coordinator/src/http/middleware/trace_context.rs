//! The traces that calls are made in.

use std::time::Duration;

use axum::http::{HeaderName, request::Parts};
use ratified_protocol::{TRACE_HEADER, TraceParent};

use crate::{http::frontend::Frontend, telemetry::spans::CompletedRequest};

static TRACE: HeaderName = HeaderName::from_static(TRACE_HEADER);

/// The span that a request says it is made in. One that says several, or something else, says none (W3C Trace Context).
pub(crate) fn parent(parts: &Parts) -> Option<TraceParent> {
    let mut said = parts.headers.get_all(&TRACE).iter();
    let first = said.next().filter(|_| said.next().is_none());
    first?.to_str().ok()?.parse().ok()
}

/// Notes a call that was answered, where spans are sent to a collector.
pub(crate) fn record_span(frontend: &Frontend, parts: &Parts, route: &'static str, status: u16, took: Duration) {
    if let Some(spans) = frontend.spans()
        && let Some(parent) = parent(parts)
    {
        let (method, path) = (parts.method.as_str(), parts.uri.path());
        spans.record(&CompletedRequest { parent, method, route, path, status, duration: took });
    }
}
