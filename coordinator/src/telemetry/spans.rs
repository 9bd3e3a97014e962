//! Exports a span for each request whose caller has sampled its trace.
//!
//! The spans go to `otlp_endpoint` as OTLP/HTTP JSON every five seconds. If the collector fails, they are dropped with a
//! warning. A malformed `traceparent` header is ignored.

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

/// How often what there is is sent.
const EVERY: Duration = Duration::from_secs(5);
/// How long a collector may take to take it.
const PATIENCE: Duration = Duration::from_secs(5);
/// How long the last ones may take: nobody waits long for them at a shutdown.
const LAST_PATIENCE: Duration = Duration::from_secs(1);
/// Spans that wait to be sent; more are dropped.
const MAX_WAITING: usize = 4096;
/// What of a path is told, in characters: callers write it, and those that wait have to be bounded.
const MAX_PATH: usize = 512;
/// What OpenTelemetry calls a span of who answers, and one that failed.
const KIND_SERVER: u8 = 2;
const STATUS_ERROR: u8 = 2;

/// A call that was answered.
#[derive(Debug)]
pub(crate) struct CompletedRequest<'a> {
    /// The span in which it was made.
    pub(crate) parent: TraceParent,
    pub(crate) method: &'a str,
    /// The path of the interface that it went to.
    pub(crate) route: &'static str,
    pub(crate) path: &'a str,
    pub(crate) status: u16,
    pub(crate) duration: Duration,
}

#[derive(Debug, Default)]
struct Waiting {
    spans: Vec<Value>,
    dropped: usize,
}

/// The spans that wait for a collector.
#[derive(Debug)]
pub(crate) struct SpanExporter {
    url: String,
    http: reqwest::Client,
    waiting: Mutex<Waiting>,
}

impl SpanExporter {
    /// None yet, for the collector at this URL.
    ///
    /// # Errors
    /// Whom the system trusts cannot be read.
    pub(crate) fn new(endpoint: &str) -> Result<Self, ConfigError> {
        let refuse = |problem: String| ConfigError::unusable_value("otlp_endpoint", problem);
        let tls = client_config(&TlsFiles::default(), endpoint.starts_with("https:"));
        let http = reqwest::Client::builder()
            .tls_backend_preconfigured(tls.map_err(|e| refuse(e.to_string()))?)
            .redirect(reqwest::redirect::Policy::none())
            .no_proxy()
            .build();
        let url = format!("{}/v1/traces", endpoint.trim_end_matches('/'));
        Ok(Self { url, http: http.map_err(|e| refuse(e.to_string()))?, waiting: Mutex::default() })
    }

    /// Notes a call, if its caller records the trace.
    pub(crate) fn record(&self, call: &CompletedRequest<'_>) {
        if !call.parent.is_sampled() {
            return;
        }
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        if waiting.spans.len() >= MAX_WAITING {
            waiting.dropped += 1;
        } else {
            waiting.spans.push(span(call, Uuid::new_v4().as_u64_pair().1, SystemTime::now()));
        }
    }

    /// Sends what there is now and then, until told to stop.
    pub(crate) async fn export_periodically(&self, mut stop: watch::Receiver<bool>) {
        let send = async {
            loop {
                sleep(EVERY).await;
                self.send(PATIENCE).await;
            }
        };
        tokio::select! {
            () = send => {}
            _ = stop.wait_for(|stop| *stop) => {}
        }
    }

    /// Sends those of the calls that were answered last.
    pub(crate) async fn flush(&self) {
        self.send(LAST_PATIENCE).await;
    }

    async fn send(&self, patience: Duration) {
        let Waiting { spans, dropped } =
            std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner));
        if spans.is_empty() {
            return;
        }
        let count = spans.len();
        let sent = self.http.post(&self.url).timeout(patience).json(&export(spans)).send().await;
        let refused = sent.and_then(reqwest::Response::error_for_status).err();
        if refused.is_some() || dropped > 0 {
            let error = refused.map(tracing::field::display);
            tracing::warn!(
                count,
                dropped,
                error,
                "spans were dropped because the collector is unavailable or too slow; check otlp_endpoint"
            );
        }
    }
}

/// A span that ended just now.
fn span(call: &CompletedRequest<'_>, id: u64, ended: SystemTime) -> Value {
    // A caller may think of any method; the names of spans are few.
    let method = match call.method {
        known @ ("GET" | "HEAD" | "PUT" | "POST" | "OPTIONS") => known,
        _ => "_OTHER",
    };
    let nanos = |at: SystemTime| at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos().to_string();
    let path: String = call.path.chars().take(MAX_PATH).collect();
    let text = |key: &str, value: &str| json!({"key": key, "value": {"stringValue": value}});
    let mut span = json!({
        "traceId": call.parent.trace_id().to_string(),
        "spanId": format!("{id:016x}"),
        "parentSpanId": format!("{:016x}", call.parent.span_id()),
        "name": format!("{method} {}", call.route),
        "kind": KIND_SERVER,
        "startTimeUnixNano": nanos(ended.checked_sub(call.duration).unwrap_or(ended)),
        "endTimeUnixNano": nanos(ended),
        "attributes": [
            text("http.request.method", method),
            text("http.route", call.route),
            text("url.path", &path),
            {"key": "http.response.status_code", "value": {"intValue": call.status.to_string()}},
        ],
    });
    if call.status >= 500
        && let Some(span) = span.as_object_mut()
    {
        span.insert("status".to_owned(), json!({"code": STATUS_ERROR}));
    }
    span
}

fn export(spans: Vec<Value>) -> Value {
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

    fn call(flags: &str, status: u16) -> CompletedRequest<'static> {
        let parent = format!("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-{flags}").parse().unwrap();
        let took = Duration::from_millis(5);
        CompletedRequest { parent, method: "GET", route: "/v1/clients", path: "/v1/clients", status, duration: took }
    }

    #[test]
    fn a_span_is_written_as_the_collector_reads_it() {
        let ended = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let written = span(&call("01", 503), 7, ended);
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
        assert_eq!(written, expected);
        let other = span(&CompletedRequest { method: "BREW", ..call("01", 405) }, 7, ended);
        assert_eq!((&other["name"], &other["status"]), (&json!("_OTHER /v1/clients"), &Value::Null));
    }

    #[test]
    fn what_nobody_takes_is_bounded_and_what_nobody_records_is_left_out() {
        let spans = SpanExporter::new("http://127.0.0.1:9").unwrap();
        spans.record(&call("00", 200));
        assert_eq!(spans.waiting.lock().unwrap().spans.len(), 0);
        for _ in 0..MAX_WAITING + 3 {
            spans.record(&call("01", 200));
        }
        let waiting = spans.waiting.lock().unwrap();
        assert_eq!((waiting.spans.len(), waiting.dropped), (MAX_WAITING, 3));
    }
}
