//! Decides whether an error of a simulated job reveals a bug.
//!
//! The simulation injects crashes, network failures and sink errors, so a job is expected to fail with certain errors.
//! Any other error fails the simulation run.

use ratified_runtime::{ApiError, RuntimeError};

/// Returns `true` if the error reveals a bug, and `false` if an injected fault can have caused it.
pub fn is_unexpected(error: &RuntimeError) -> bool {
    use RuntimeError as E;
    match error {
        // Opening the sink timed out while it was finishing earlier transactions. Classify the last error before the
        // timeout.
        E::OpenIncomplete { cause, .. } => is_unexpected(cause),
        E::Coordinator(error) => {
            // A request to the coordinator failed. Faults can cause that, with two exceptions: the simulation never
            // replaces the coordinator's data store (`StoreChanged`), and never misconfigures the HTTP client
            // (`Setup`).
            matches!(error, ApiError::StoreChanged { .. } | ApiError::Setup(_))
        }
        // Faults can cause each of these:
        // - `Fenced`: a failover started another copy of the job.
        // - `TxnAborted`: the transaction was aborted, for example by its timeout.
        // - `Sink`: a call on the sink failed.
        // - `Unflushed`: the sink was closed with uncommitted records.
        // - `Interrupted`: an earlier call on the sink was cancelled.
        E::Fenced { .. } | E::TxnAborted { .. } | E::Sink { .. } | E::Unflushed { .. } | E::Interrupted => false,
        _ => true,
    }
}
