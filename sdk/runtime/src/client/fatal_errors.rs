//! Recognizes the two errors that concern a whole [`Client`](super::Client), and not just one transaction: another copy
//! has fenced it, or the coordinator has lost its *store* (its database).

use ratified_protocol::Code;

use super::{TxnError, pending_file::PendingFile};
use crate::error::{ApiError, Cause};

pub(super) fn map_fatal_error(file: &PendingFile, error: ApiError) -> TxnError {
    match (&error, error.code()) {
        (ApiError::StoreChanged { known, met }, _) => {
            store_lost(file, Cause::new(format!("its store was {known}, and now is {met}")))
        }
        (_, Some(Code::ClientNotFound | Code::EpochUnknown | Code::StoreRestored)) => {
            store_lost(file, Cause::new(error))
        }
        // Fencing has a second form: the code `OutcomeAborted`, if the fencing has aborted the request's transaction.
        // That rejection differs from an ordinary abort in that it carries `current_epoch`.
        (ApiError::Rejected(problem), code) if code == Some(Code::Fenced) || problem.current_epoch.is_some() => {
            let owner = problem.owner.clone().unwrap_or_else(|| "of an unknown process".to_owned());
            TxnError::Fenced { client: file.client.clone(), owner }
        }
        _ => TxnError::Coordinator(error),
    }
}

pub(super) fn store_lost(file: &PendingFile, cause: Cause) -> TxnError {
    TxnError::StoreLost { client: file.client.clone(), pending: file.pending_ids(), file: file.path.clone(), cause }
}
