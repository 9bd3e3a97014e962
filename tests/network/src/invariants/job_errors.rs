//! The errors with which a job may fail. Any other error is a violation.

use ratified_runtime::RuntimeError;

/// Errors that no fault of a run may lead to.
pub fn is_unexpected(error: &RuntimeError) -> bool {
    use RuntimeError as E;
    match error {
        E::OpenIncomplete { cause, .. } => is_unexpected(cause),
        E::Coordinator(error) => {
            matches!(error, ratified_runtime::ApiError::StoreChanged { .. } | ratified_runtime::ApiError::Setup(_))
        }
        E::Fenced { .. } | E::TxnAborted { .. } | E::Sink { .. } | E::Unflushed { .. } | E::Interrupted => false,
        _ => true,
    }
}
