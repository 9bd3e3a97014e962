//! Exports an OpenTelemetry span for each request whose `traceparent` header marks its trace as sampled.
//!
//! Spans are buffered, and sent to `otlp_endpoint` as OTLP/HTTP JSON every five seconds. If the collector fails, they
//! are dropped with a warning. A malformed `traceparent` header is ignored.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, SystemTime},
};

use ratified_protocol::TraceParent;
use serde_json::{Value, json};
use tokio::{sync::watch, time::sleep};
use uuid::Uuid;

use crate::{
    config::ConfigError,
    tls::{TlsFiles, client_config},
};

/// The `tracing` target. Operators filter by it, so it is fixed instead of derived from the module path.
const LOG_TARGET: &str = "ratified_coordinator::spans";

const EXPORT_INTERVAL: Duration = Duration::from_secs(5);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the last export. It is short, because it delays the shutdown.
const FINAL_EXPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of buffered spans. Further spans are dropped.
const MAX_BUFFERED_SPANS: usize = 4096;
/// The length to which a span's path is truncated. Callers choose the path, and the buffer's size must stay bounded.
const MAX_PATH_CHARS: usize = 512;
/// OTLP's `SPAN_KIND_SERVER`.
const KIND_SERVER: u8 = 2;
/// OTLP's `STATUS_CODE_ERROR`.
const STATUS_ERROR: u8 = 2;

#[derive(Debug)]
pub(crate) struct CompletedRequest<'a> {
    /// The caller's span, from the `traceparent` header.
    pub(crate) parent: TraceParent,
    pub(crate) method: &'a str,
    /// The path template that the request matched.
    pub(crate) route: &'static str,
    pub(crate) path: &'a str,
    pub(crate) status: u16,
    pub(crate) duration: Duration,
}

#[derive(Debug, Default)]
struct SpanBuffer {
    spans: Vec<Value>,
    /// The number of spans that did not fit.
    dropped: usize,
}

#[derive(Debug)]
pub(crate) struct SpanExporter {
    url: String,
    http: reqwest::Client,
    buffer: Mutex<SpanBuffer>,
}

impl SpanExporter {
    /// Creates an exporter for the collector at `endpoint`. May fail if the system's CA certificates are unreadable.
    pub(crate) fn new(endpoint: &str) -> Result<Self, ConfigError> {
        let config_error = |problem: String| ConfigError::unusable_value("otlp_endpoint", problem);
        let tls = client_config(&TlsFiles::default(), endpoint.starts_with("https:"))
            .map_err(|e| config_error(e.to_string()))?;
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .build()
            .map_err(|e| config_error(e.to_string()))?;
        let url = format!("{}/v1/traces", endpoint.trim_end_matches('/'));
        Ok(Self { url, http, buffer: Mutex::default() })
    }

    /// Buffers a span for `request`, if its trace is sampled.
    pub(crate) fn record(&self, request: &CompletedRequest<'_>) {
        if !request.parent.is_sampled() {
            return;
        }
        let mut buffer = self.buffer.lock().unwrap_or_else(PoisonError::into_inner);
        if buffer.spans.len() >= MAX_BUFFERED_SPANS {
            buffer.dropped += 1;
        } else {
            let (_, span_id) = Uuid::new_v4().as_u64_pair();
            buffer.spans.push(encode_span(request, span_id, SystemTime::now()));
        }
    }

    /// Exports the buffered spans periodically, until `stop` becomes `true`.
    pub(crate) async fn export_periodically(&self, mut stop: watch::Receiver<bool>) {
        let export_loop = async {
            loop {
                sleep(EXPORT_INTERVAL).await;
                self.export(EXPORT_TIMEOUT).await;
            }
        };
        tokio::select! {
            () = export_loop => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
    }

    pub(crate) async fn flush(&self) {
        self.export(FINAL_EXPORT_TIMEOUT).await;
    }

    /// Empties the buffer and sends its spans once, without a retry. Logs a warning if any span was lost.
    async fn export(&self, timeout: Duration) {
        let SpanBuffer { spans, dropped } =
            std::mem::take(&mut *self.buffer.lock().unwrap_or_else(PoisonError::into_inner));
        if spans.is_empty() {
            return;
        }
        let count = spans.len();
        let response = self.http.post(&self.url).timeout(timeout).json(&encode_export_request(spans)).send().await;
        let error = response.and_then(reqwest::Response::error_for_status).err();
        if error.is_some() || dropped > 0 {
            let error = error.map(tracing::field::display);
            tracing::warn!(
                target: LOG_TARGET, count,
                dropped,
                error,
                "spans were dropped because the collector is unavailable or too slow; check otlp_endpoint"
            );
        }
    }
}

/// Returns the OTLP JSON of the span `id` for a request that ended at `ended`.
fn encode_span(request: &CompletedRequest<'_>, id: u64, ended: SystemTime) -> Value {
    // A caller can send any method, but span names must have low cardinality.
    let method = match request.method {
        known @ ("GET" | "HEAD" | "PUT" | "POST" | "OPTIONS") => known,
        _ => "_OTHER",
    };
    let unix_nanos =
        |at: SystemTime| at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos().to_string();
    let path: String = request.path.chars().take(MAX_PATH_CHARS).collect();
    let attribute = |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
    let mut span = json!({
        "traceId": request.parent.trace_id().to_string(),
        "spanId": format!("{id:016x}"),
        "parentSpanId": format!("{:016x}", request.parent.span_id()),
        "name": format!("{method} {}", request.route),
        "kind": KIND_SERVER,
        "startTimeUnixNano": unix_nanos(ended.checked_sub(request.duration).unwrap_or(ended)),
        "endTimeUnixNano": unix_nanos(ended),
        "attributes": [
            attribute("http.request.method", method),
            attribute("http.route", request.route),
            attribute("url.path", &path),
            {"key": "http.response.status_code", "value": {"intValue": request.status.to_string()}},
        ],
    });
    if request.status >= 500
        && let Some(span) = span.as_object_mut()
    {
        span.insert("status".to_owned(), json!({"code": STATUS_ERROR}));
    }
    span
}

/// Wraps encoded spans in the body of an OTLP export request.
fn encode_export_request(spans: Vec<Value>) -> Value {
    let service = json!({"key": "service.name", "value": {"stringValue": "ratifyd"}});
    let scope = json!({"name": "ratifyd", "version": env!("CARGO_PKG_VERSION")});
    json!({"resourceSpans": [{
        "resource": {"attributes": [service]},
        "scopeSpans": [{"scope": scope, "spans": spans}],
    }]})
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a request with these `traceparent` flags: `01` is sampled, and `00` is not.
    fn request(flags: &str, status: u16) -> CompletedRequest<'static> {
        let parent = format!("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{flags}").parse().unwrap();
        let duration = Duration::from_millis(5);
        CompletedRequest { parent, method: "GET", route: "/v1/clients", path: "/v1/clients", status, duration }
    }

    #[test]
    fn span_is_encoded_as_otlp_json() {
        let ended = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let encoded = encode_span(&request("01", 503), 7, ended);
        let expected = json!({
            "traceId": "4bf92f3577b34da6a3ce929d0e0e4736",
            "spanId": "0000000000000007",
            "parentSpanId": "00f067aa0ba902b7",
            "name": "GET /v1/clients",
            "kind": 2,
            "startTimeUnixNano": "1799999999995000000",
            "endTimeUnixNano": "1800000000000000000",
            "attributes": [
                {"key": "http.request.method", "value": {"stringValue": "GET"}},
                {"key": "http.route", "value": {"stringValue": "/v1/clients"}},
                {"key": "url.path", "value": {"stringValue": "/v1/clients"}},
                {"key": "http.response.status_code", "value": {"intValue": "503"}},
            ],
            "status": {"code": 2},
        });
        assert_eq!(encoded, expected);
        let other = encode_span(&CompletedRequest { method: "BREW", ..request("01", 405) }, 7, ended);
        assert_eq!((&other["name"], &other["status"]), (&json!("_OTHER /v1/clients"), &Value::Null));
    }

    #[test]
    fn unsampled_requests_are_skipped_and_the_buffer_is_bounded() {
        let exporter = SpanExporter::new("http://127.0.0.1:9").unwrap();
        exporter.record(&request("00", 200));
        assert_eq!(exporter.buffer.lock().unwrap().spans.len(), 0);
        for _ in 0..MAX_BUFFERED_SPANS + 3 {
            exporter.record(&request("01", 200));
        }
        let buffer = exporter.buffer.lock().unwrap();
        assert_eq!((buffer.spans.len(), buffer.dropped), (MAX_BUFFERED_SPANS, 3));
    }
}
