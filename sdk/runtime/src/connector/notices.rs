//! Ambiguous input that a connector has handled by a fixed rule.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use crate::redact::escaped;

const MAX_KEPT: usize = 20;
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Warnings for both the log and a job's [summary](crate::job::Summary::notices). Clones share them.
///
/// A source gets the job's from [`Runner::notices`](crate::spi::Runner::notices). A sink passes its own to
/// [`Capabilities::notices`](super::CapabilitiesExt::notices).
#[derive(Debug, Clone, Default)]
pub struct Notices {
    logged_at: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl Notices {
    /// Logs a warning. The first 20 different texts are kept for the summary, and each is logged at most once a minute.
    pub fn add(&self, text: impl Into<String>) {
        let text = text.into();
        let mut logged_at = self.logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        if logged_at.get(&text).is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
            return;
        }
        tracing::warn!("{}", escaped(&text));
        if logged_at.len() < MAX_KEPT || logged_at.contains_key(&text) {
            logged_at.insert(text, Instant::now());
        }
    }

    pub(crate) fn take(&self) -> Vec<String> {
        let mut logged_at = self.logged_at.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *logged_at).into_keys().collect()
    }
}
