//! Retries a change to a table after another writer has changed the table first.

use std::time::Duration;

pub(crate) const MAX_ROUNDS: u32 = 16;

pub(crate) async fn back_off(round: u32) {
    tokio::time::sleep(Duration::from_millis(rand::random_range(0..=10 << round.min(7)))).await;
}
