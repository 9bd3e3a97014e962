//! Tracks whether librdkafka's debug log has the lines that some safety checks rely on.
//!
//! The wording of those lines is not a stable API. Each check therefore expects its line at a known moment, and takes a
//! slower path if the line is missing.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use rdkafka::util::get_rdkafka_version;

/// Shared by the clients of one cluster.
#[derive(Debug, Default)]
pub(crate) struct DebugLog {
    pub(crate) transactions: Expected,
    pub(crate) topic_ids: Expected,
    /// Set only by tests.
    pub(crate) suppressed: Option<String>,
}

impl DebugLog {
    pub(crate) fn is_suppressed(&self, message: &str) -> bool {
        self.suppressed.as_deref().is_some_and(|text| message.contains(text))
    }
}

/// Whether the log line that one check reads was found to be missing.
#[derive(Debug, Default)]
pub(crate) struct Expected(AtomicBool);

impl Expected {
    pub(crate) const fn new() -> Self {
        Self(AtomicBool::new(false))
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.0.load(Relaxed)
    }

    /// Warns the first time.
    pub(crate) fn set_missing(&self, subject: &str, consequence: &str) {
        if !self.0.swap(true, Relaxed) {
            let (_, version) = get_rdkafka_version();
            tracing::warn!(
                "librdkafka {version} does not report {subject} in the expected words, so {consequence}; upgrade \
                 ratified-kafka, or pin rdkafka-sys to 4.11.1"
            );
        }
    }
}
