//! The HTTP server's metrics: requests by route, method and status, rejections by error code, and connections.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use metrics::{Counter, Gauge};
use ratified_protocol::Code;

use super::{counter, gauge, latency, latency::LatencyHistogram};

/// The values of the `method` label. The last one stands for all other methods.
const METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "POST", "OPTIONS", OTHER];
/// Each status code with the value of its `status` label. The last one stands for all other codes.
const STATUSES: [(u16, &str); 21] = [
    (200, "200"),
    (201, "201"),
    (202, "202"),
    (204, "204"),
    (304, "304"),
    (400, "400"),
    (401, "401"),
    (403, "403"),
    (404, "404"),
    (405, "405"),
    (409, "409"),
    (410, "410"),
    (413, "413"),
    (414, "414"),
    (415, "415"),
    (422, "422"),
    (429, "429"),
    (431, "431"),
    (500, "500"),
    (503, "503"),
    (0, OTHER),
];
/// The label value for an unlisted method or status. Callers must not be able to create new label values.
const OTHER: &str = "other";
const REQUESTS_TOTAL: &str = "ratified_http_requests_total";

/// Request counts, in the order of [`STATUSES`].
type CountsByStatus = [AtomicU64; STATUSES.len()];

/// The request counts and latencies of one route.
struct RouteMetrics {
    /// The path template, which is the value of the `route` label.
    path: &'static str,
    /// Request counts, in the order of [`METHODS`].
    by_method: [CountsByStatus; METHODS.len()],
    latencies: LatencyHistogram,
}

/// The HTTP metrics of one coordinator.
///
/// Counting a request is one atomic addition. The labeled series are created only when the metrics are scraped.
pub(crate) struct HttpMetrics {
    /// One entry per route, and a last one for unknown paths.
    routes: Vec<RouteMetrics>,
    rejections: Vec<(Code, Counter)>,
    connections: Arc<ConnectionMetrics>,
}

struct ConnectionMetrics {
    open: Gauge,
    accepted: Counter,
    rejected: Counter,
    accept_errors: Counter,
    tls_failures: Counter,
}

/// A guard that counts a connection as open until it is dropped.
pub(crate) struct OpenConnection(Arc<ConnectionMetrics>);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.open.decrement(1.0);
    }
}

impl HttpMetrics {
    /// Registers the metrics with the current recorder. Other methods identify a route by its index in `paths`.
    pub(super) fn new(paths: impl IntoIterator<Item = &'static str>) -> Self {
        metrics::describe_counter!(
            REQUESTS_TOTAL,
            "HTTP responses by method, route and status; the route none means an unknown path."
        );
        let rejections = "ratified_refusals_total";
        metrics::describe_counter!(rejections, "Rejected requests by error code, excluding operations inside batches.");
        let rejection_counter = |code: &Code| (*code, metrics::counter!(rejections, "code" => code.as_str()));
        let new_route =
            |path| RouteMetrics { path, by_method: Default::default(), latencies: LatencyHistogram::default() };
        Self {
            routes: paths.into_iter().map(new_route).chain([new_route("none")]).collect(),
            rejections: Code::ALL.iter().map(rejection_counter).collect(),
            connections: Arc::new(ConnectionMetrics {
                open: gauge("ratified_connections_open", "Open connections."),
                accepted: counter("ratified_connections_accepted_total", "Connections accepted."),
                rejected: counter(
                    "ratified_connections_refused_total",
                    "Connections rejected by max_connections_per_address.",
                ),
                accept_errors: counter(
                    "ratified_accept_errors_total",
                    "Failures to accept a connection, for lack of file descriptors or memory.",
                ),
                tls_failures: counter("ratified_tls_failures_total", "TLS handshakes that failed or timed out."),
            }),
        }
    }

    /// Counts a response. `code` is its error code if the request was rejected. `route` is an index into the `paths`
    /// that `new` was given, and the index after the last one stands for an unknown path.
    pub(crate) fn record_response(&self, route: usize, method: &str, status: u16, code: Option<Code>) {
        let method_index = METHODS.iter().position(|known| *known == method).unwrap_or(METHODS.len() - 1);
        let status_index = STATUSES.iter().position(|(known, _)| *known == status).unwrap_or(STATUSES.len() - 1);
        if let Some(route) = self.routes.get(route)
            && let Some(by_status) = route.by_method.get(method_index)
            && let Some(count) = by_status.get(status_index)
        {
            count.fetch_add(1, Ordering::Relaxed);
        }
        if let Some(code) = code
            && let Some((_, counter)) = self.rejections.iter().find(|(known, _)| *known == code)
        {
            counter.increment(1);
        }
    }

    /// Counts an accepted connection. It counts as open until the returned guard is dropped.
    pub(crate) fn record_connection(&self) -> OpenConnection {
        self.connections.accepted.increment(1);
        self.connections.open.increment(1.0);
        OpenConnection(self.connections.clone())
    }

    pub(crate) fn record_rejected_connection(&self) {
        self.connections.rejected.increment(1);
    }

    pub(crate) fn record_accept_error(&self) {
        self.connections.accept_errors.increment(1);
    }

    pub(crate) fn record_tls_failure(&self) {
        self.connections.tls_failures.increment(1);
    }

    pub(crate) fn record_latency(&self, route: usize, status: u16, duration: Duration) {
        if let Some(route) = self.routes.get(route) {
            route.latencies.record(status, duration);
        }
    }

    /// Appends the latency histograms in the Prometheus text format.
    pub(super) fn render_latencies(&self, text: &mut String) {
        let _ = latency::render(self.routes.iter().map(|route| (route.path, &route.latencies)), text);
    }

    /// Copies the request counts to the current recorder. Label combinations without any request are left out.
    pub(super) fn publish(&self) {
        for route in &self.routes {
            for (by_status, method) in route.by_method.iter().zip(METHODS) {
                for (count, (_, status)) in by_status.iter().zip(STATUSES) {
                    let count = count.load(Ordering::Relaxed);
                    if count > 0 {
                        metrics::counter!(REQUESTS_TOTAL, "method" => method, "route" => route.path, "status" => status)
                            .absolute(count);
                    }
                }
            }
        }
    }
}
