//! The background task that samples the writers' statistics for the one-hour history in `GET /v1/overview`.
//!
//! The *writer* is the thread that applies a partition's requests to its state machine and makes the changes durable.

use ratified_protocol::WallTime;

use super::Frontend;
use crate::telemetry::overview::SAMPLE_INTERVAL;

/// Takes a sample every [`SAMPLE_INTERVAL`] until the frontend closes.
pub(crate) async fn sample_overview(frontend: Frontend, now: impl Fn() -> WallTime + Send) {
    let sample_forever = async {
        let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        // Skip the first tick, which completes immediately.
        ticks.tick().await;
        loop {
            ticks.tick().await;
            if let Some(stats) = frontend.writer_stats().await {
                frontend.overview().add_sample(now(), stats);
            }
        }
    };
    tokio::select! {
        () = sample_forever => {}
        _ = frontend.wait_closed() => {}
    }
}
