//! Classifies the errors of a simulated job. An error that no injected fault can explain fails the simulation run.

use ratified_runtime::{ApiError, RuntimeError};

/// Returns whether no injected fault can explain the error. Faults can fence a job, abort its transaction, fail its
/// sink or make the coordinator unreachable. They never replace the coordinator's store or misconfigure the job.
pub fn is_unexpected(error: &RuntimeError) -> bool {
    use RuntimeError as E;
    match error {
        E::OpenIncomplete { cause, .. } => is_unexpected(cause),
        E::Coordinator(error) => {
            matches!(error, ApiError::StoreChanged { .. } | ApiError::Setup(_))
        }
        E::Fenced { .. } | E::TxnAborted { .. } | E::Sink { .. } | E::Unflushed { .. } | E::Interrupted => false,
        _ => true,
    }
}
