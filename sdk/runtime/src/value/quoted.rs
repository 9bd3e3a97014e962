//! Remembers that a `serde_json::Value` may hold a quoted document: a JSON string whose content is JSON text.
//!
//! The Avro writer would take such a string for the text of a document. State and the positions of Avro sources therefore
//! carry this mark to the next process.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static IS_READ: AtomicBool = AtomicBool::new(false);
static IS_RESTORED: AtomicBool = AtomicBool::new(false);

/// A source has passed one on.
pub fn note() {
    IS_READ.store(true, Relaxed);
}

/// The mark to store.
pub fn mark() -> bool {
    IS_READ.load(Relaxed) || is_restored()
}

/// Takes over a stored mark.
pub fn restore(mark: bool) {
    IS_RESTORED.fetch_or(mark, Relaxed);
}

/// Whether an earlier run has read one. Its content is unknown.
pub fn is_restored() -> bool {
    IS_RESTORED.load(Relaxed)
}
