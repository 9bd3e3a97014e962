//! W3C Trace Context: reads a request's `traceparent` header, and records the request as a child span.

use std::time::Duration;

use axum::http::{HeaderName, request::Parts};
use ratified_protocol::{TRACE_HEADER, TraceParent};

use crate::{http::frontend::Frontend, telemetry::spans::CompletedRequest};

static TRACE: HeaderName = HeaderName::from_static(TRACE_HEADER);

/// Returns the caller's span. A repeated or malformed header is ignored, as the specification requires.
pub(crate) fn parent(parts: &Parts) -> Option<TraceParent> {
    let mut values = parts.headers.get_all(&TRACE).iter();
    let value = values.next()?;
    if values.next().is_some() {
        return None;
    }
    value.to_str().ok()?.parse().ok()
}

/// Records a completed request, if a span collector is configured and the request is part of a trace.
pub(crate) fn record_span(frontend: &Frontend, parts: &Parts, route: &'static str, status: u16, duration: Duration) {
    if let Some(spans) = frontend.spans()
        && let Some(parent) = parent(parts)
    {
        let method = parts.method.as_str();
        let path = parts.uri.path();
        spans.record(&CompletedRequest { parent, method, route, path, status, duration });
    }
}
