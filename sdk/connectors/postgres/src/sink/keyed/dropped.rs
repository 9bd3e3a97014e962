//! Counts and logs the upserts that a remembered delete supersedes.

use std::{
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(in crate::sink) struct Dropped(Mutex<Total>);

#[derive(Debug, Default)]
struct Total {
    count: u64,
    warned_at: Option<Instant>,
}

impl Dropped {
    pub(in crate::sink) fn add(&self, table: &str, count: u64) {
        if count == 0 {
            return;
        }
        let name = "ratified_postgres_dropped_upserts_total";
        let help = "Upserts that were dropped because their key was deleted with a higher version.";
        metrics::describe_counter!(name, help);
        metrics::counter!(name).increment(count);
        let mut total = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        total.count = total.count.saturating_add(count);
        if total.warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            total.warned_at = Some(Instant::now());
            tracing::warn!(
                table,
                total = total.count,
                "dropped upserts whose keys were deleted with a higher version; if a key's versions start again after \
                 a delete, set remember_deletes(false)"
            );
        }
    }
}
