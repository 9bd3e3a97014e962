//! Serves a job's metrics in the Prometheus text format, and its health probes.

use std::{sync::LazyLock, time::Duration};

use axum::{Router, http::StatusCode, routing::get};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use ratified_runtime::{BoxError, Cause, job::Readiness};

const SECONDS: [f64; 13] = [0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0, 300.0];
/// Histogram samples accumulate until they are drained.
const UPKEEP_PERIOD: Duration = Duration::from_secs(5);

static RECORDER: LazyLock<Result<PrometheusHandle, BuildError>> = LazyLock::new(|| {
    let durations = Matcher::Suffix("_seconds".to_owned());
    PrometheusBuilder::new().set_buckets_for_metric(durations, &SECONDS)?.install_recorder()
});

pub(crate) async fn serve(address: String, readiness: Readiness) -> Result<(), Cause> {
    listen(&address, readiness).await.map_err(|error| Cause::new(format!("cannot serve metrics on {address}: {error}")))
}

/// Installs the recorder and binds before its first await, so that either error precedes the job.
async fn listen(address: &str, readiness: Readiness) -> Result<(), BoxError> {
    let recorder = RECORDER.as_ref().map_err(|error| format!("{error}; remove serve_metrics and use that recorder"))?;
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    let routes = Router::new()
        .route("/metrics", get(move || async move { recorder.render() }))
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(move || async move { readyz(&readiness) }));
    let upkeep = async {
        loop {
            tokio::time::sleep(UPKEEP_PERIOD).await;
            recorder.run_upkeep();
        }
    };
    tokio::select! {
        served = axum::serve(tokio::net::TcpListener::from_std(listener)?, routes).into_future() => Ok(served?),
        never = upkeep => never,
    }
}

fn readyz(readiness: &Readiness) -> (StatusCode, &'static str) {
    if readiness.is_ready() { (StatusCode::OK, "ok\n") } else { (StatusCode::SERVICE_UNAVAILABLE, "not running\n") }
}
