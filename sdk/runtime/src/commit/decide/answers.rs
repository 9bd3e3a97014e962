//! What follows from an answer of the coordinator.

use ratified_protocol::{ClientName, Code, Txn, TxnId};

use crate::{commit::error::RuntimeError, error::ApiError};

/// Of `open`, and of a list.
///
/// # Errors
/// The refusal, as what it means for the job.
pub fn of_client<T>(client: &ClientName, answer: Result<T, ApiError>) -> Result<T, RuntimeError> {
    answer.map_err(|error| RuntimeError::about_client(client, error))
}

/// Of `begin`, `prepare` and `commit`.
///
/// # Errors
/// The refusal, as what it means for the job.
pub fn of_txn<T>(client: &ClientName, id: TxnId, answer: Result<T, ApiError>) -> Result<T, RuntimeError> {
    answer.map_err(|error| RuntimeError::about_txn(client, id, error))
}

/// Of `abort`. `None`: it is committed, and everything that was known is to be looked at again.
///
/// # Errors
/// Any other refusal, as what it means for the job.
pub fn of_abort(client: &ClientName, id: TxnId, answer: Result<Txn, ApiError>) -> Result<Option<Txn>, RuntimeError> {
    match answer {
        Err(error) if error.code() == Some(Code::OutcomeCommitted) => Ok(None),
        answer => of_txn(client, id, answer).map(Some),
    }
}

/// Of `ack`.
///
/// # Errors
/// Any refusal but that of an outcome that is gone: it had been acknowledged before, or the participant was retired, and
/// nothing waits any longer.
pub fn of_ack<T>(answer: Result<T, ApiError>) -> Result<(), RuntimeError> {
    match answer {
        Ok(_) => Ok(()),
        Err(error) if error.code() == Some(Code::OutcomeExpired) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Of a look at a transaction. `None`: the coordinator does not know it, or does not any longer.
///
/// # Errors
/// Any other refusal, as what it means for the job.
pub fn of_look_up(client: &ClientName, answer: Result<Txn, ApiError>) -> Result<Option<Txn>, RuntimeError> {
    match answer {
        Err(error) if matches!(error.code(), Some(Code::TxnNotFound | Code::OutcomeExpired)) => Ok(None),
        answer => of_client(client, answer).map(Some),
    }
}

/// Whether the OPEN transaction was renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeptAlive {
    /// It was.
    Renewed,
    /// Not known: to be asked for again at once. Another period's wait would be the last of the three that the timeout has.
    AskAgain,
}

/// Of a keep-alive.
///
/// # Errors
/// Somebody else has ended the transaction, or owns its client: the writer stops.
pub fn of_keep_alive<T>(
    client: &ClientName,
    id: TxnId,
    answer: Result<T, ApiError>,
) -> Result<KeptAlive, RuntimeError> {
    match answer {
        Ok(_) => Ok(KeptAlive::Renewed),
        Err(ApiError::Unanswered { .. }) => Ok(KeptAlive::AskAgain),
        Err(error) => Err(RuntimeError::about_txn(client, id, error)),
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::Problem;

    use super::*;
    use crate::error::Cause;

    fn refused<T>(code: Code) -> Result<T, ApiError> {
        Err(ApiError::Refused(Box::new(Problem::new(code, "because"))))
    }

    fn of() -> (ClientName, TxnId) {
        ("job.0".parse().unwrap(), "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap())
    }

    #[test]
    fn an_abort_that_came_too_late_is_no_error_and_any_other_refusal_is() {
        let (client, id) = of();
        assert!(matches!(of_abort(&client, id, refused(Code::OutcomeCommitted)), Ok(None)));
        let fenced = of_abort(&client, id, refused(Code::Fenced));
        assert!(matches!(fenced, Err(RuntimeError::Fenced { .. })));
    }

    #[test]
    fn an_ack_of_what_is_no_longer_kept_is_taken() {
        assert!(of_ack::<()>(refused(Code::OutcomeExpired)).is_ok());
        assert!(matches!(of_ack::<()>(refused(Code::OutcomeAborted)), Err(RuntimeError::Coordinator(_))));
    }

    #[test]
    fn what_the_coordinator_does_not_know_is_looked_up_without_an_error() {
        let (client, _) = of();
        for code in [Code::TxnNotFound, Code::OutcomeExpired] {
            assert!(matches!(of_look_up(&client, refused(code)), Ok(None)), "{code}");
        }
        assert!(matches!(of_look_up(&client, refused(Code::ClientNotFound)), Err(RuntimeError::ClientUnknown { .. })));
    }

    #[test]
    fn a_keep_alive_stops_the_writer_by_a_definite_answer_only() {
        let (client, id) = of();
        let unanswered = ApiError::Unanswered { call: "keep-alive", attempts: 1, cause: Cause::new("lost") };
        assert_eq!(of_keep_alive(&client, id, Ok(())).unwrap(), KeptAlive::Renewed);
        assert_eq!(of_keep_alive::<()>(&client, id, Err(unanswered)).unwrap(), KeptAlive::AskAgain);
        let aborted = of_keep_alive::<()>(&client, id, refused(Code::OutcomeAborted));
        assert!(matches!(aborted, Err(RuntimeError::TxnAborted { .. })));
    }
}
