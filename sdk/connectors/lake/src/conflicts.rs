//! Retries a change to a table after another writer has changed the table first.

use std::time::Duration;

use ratified_runtime::spi::RetryDelays;

pub(crate) const MAX_ROUNDS: u32 = 16;
const MAX_DELAYS: RetryDelays = RetryDelays { first: Duration::from_millis(10), longest: Duration::from_millis(1280) };

/// Sleeps for a random part of this round's delay, so that competing writers do not retry in step.
pub(crate) async fn back_off(round: u32) {
    tokio::time::sleep(MAX_DELAYS.without_jitter(round).mul_f64(rand::random::<f64>())).await;
}
