//! Samples the numbers behind the overview's one-hour history.

use ratified_protocol::WallTime;

use super::Frontend;
use crate::telemetry::overview::SAMPLE_INTERVAL;

/// Looks every ten seconds, until nothing is served any more.
pub(crate) async fn sample_overview(frontend: Frontend, now: impl Fn() -> WallTime + Send) {
    let look = async {
        let mut ticks = tokio::time::interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            if let Some(numbers) = frontend.writer_stats().await {
                frontend.overview().add_sample(now(), numbers);
            }
        }
    };
    tokio::select! {
        () = look => {}
        _ = frontend.wait_closed() => {}
    }
}
