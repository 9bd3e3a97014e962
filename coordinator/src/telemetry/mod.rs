//! The coordinator's log, metrics and traces.
//!
//! - `log/`: the log on stderr, with a line for each durable change of state.
//! - `metrics/`: the Prometheus metrics at `/metrics`.
//! - `overview.rs`: the dashboard's totals and one-hour history, at `/v1/overview`.
//! - `spans.rs`: OpenTelemetry spans of sampled requests.

pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod overview;
pub(crate) mod spans;
