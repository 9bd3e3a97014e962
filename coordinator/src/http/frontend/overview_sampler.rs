//! Samples the numbers behind the overview's one-hour history.

use ratified_protocol::WallTime;

use super::Frontend;
use crate::telemetry::overview::POINT;

/// Looks every ten seconds, until nothing is served any more.
pub(crate) async fn follow(frontend: Frontend, now: impl Fn() -> WallTime + Send) {
    let look = async {
        let mut ticks = tokio::time::interval(POINT);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        ticks.tick().await;
        loop {
            ticks.tick().await;
            if let Some(numbers) = frontend.numbers().await {
                frontend.overview().add(now(), numbers);
            }
        }
    };
    tokio::select! {
        () = look => {}
        _ = frontend.closed() => {}
    }
}
