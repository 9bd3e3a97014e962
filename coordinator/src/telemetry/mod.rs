//! The coordinator's log on stderr, Prometheus metrics, dashboard totals (`overview.rs`) and OpenTelemetry spans.

pub(crate) mod log;
pub(crate) mod metrics;
pub(crate) mod overview;
pub(crate) mod spans;
