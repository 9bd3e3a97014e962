//! Classifies the errors of a simulated job. An error that no injected fault can explain fails the simulation run.

use ratified_runtime::{ApiError, RuntimeError};

/// Returns whether no injected fault can explain the error. Faults can fence a job, abort its transaction, fail its
/// sink or make the coordinator unreachable. They never replace the coordinator's store or misconfigure the job.
pub fn is_unexpected(error: &RuntimeError) -> bool {
    use RuntimeError as E;
    match error {
        // The sink's recovery timed out. `cause` is the last error before that.
        E::OpenIncomplete { cause, .. } => is_unexpected(cause),
        E::Coordinator(error) => {
            // A changed store or an invalid configuration is unexpected. Faults explain the other failed requests.
            matches!(error, ApiError::StoreChanged { .. } | ApiError::Setup(_))
        }
        // `Unflushed` means that a sink was closed with uncommitted records. `Interrupted` means that an earlier call
        // on it was cancelled.
        E::Fenced { .. } | E::TxnAborted { .. } | E::Sink { .. } | E::Unflushed { .. } | E::Interrupted => false,
        _ => true,
    }
}
