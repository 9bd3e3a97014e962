//! Interprets the coordinator's response to each kind of request.
//!
//! Some rejections are normal results of a retry or a race, and become values here. The others become a `RuntimeError`.

use ratified_protocol::{ClientName, Code, Txn, TxnId};

use crate::{commit::error::RuntimeError, error::ApiError};

/// Interprets the response to a request about a client: `open` or a listing.
///
/// # Errors
/// The request's error, converted to a [`RuntimeError`] about the client.
pub fn interpret_client_response<T>(client: &ClientName, response: Result<T, ApiError>) -> Result<T, RuntimeError> {
    response.map_err(|error| RuntimeError::about_client(client, error))
}

/// Interprets the response to a request about a transaction: `begin`, `prepare` or `commit`.
///
/// # Errors
/// The request's error, converted to a [`RuntimeError`] about the transaction.
pub fn interpret_txn_response<T>(
    client: &ClientName,
    id: TxnId,
    response: Result<T, ApiError>,
) -> Result<T, RuntimeError> {
    response.map_err(|error| RuntimeError::about_txn(client, id, error))
}

/// Interprets the response to `abort`. Returns `None` if the transaction is already committed. The caller's view of the
/// client is then out of date, and it must read the state again.
///
/// # Errors
/// Any other error of the request.
pub fn interpret_abort(
    client: &ClientName,
    id: TxnId,
    response: Result<Txn, ApiError>,
) -> Result<Option<Txn>, RuntimeError> {
    match response {
        Err(error) if error.code() == Some(Code::OutcomeCommitted) => Ok(None),
        response => interpret_txn_response(client, id, response).map(Some),
    }
}

/// Interprets the response to `ack`. An expired outcome counts as success: only finished transactions expire, so the
/// outcome was already acknowledged, or the participant was retired.
///
/// # Errors
/// Any other error of the request.
pub fn interpret_ack<T>(response: Result<T, ApiError>) -> Result<(), RuntimeError> {
    match response {
        Ok(_) => Ok(()),
        Err(error) if error.code() == Some(Code::OutcomeExpired) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Interprets the response to `get`. Returns `None` if the transaction was never begun or its outcome has expired.
///
/// # Errors
/// Any other error of the request.
pub fn interpret_lookup(client: &ClientName, response: Result<Txn, ApiError>) -> Result<Option<Txn>, RuntimeError> {
    match response {
        Err(error) if matches!(error.code(), Some(Code::TxnNotFound | Code::OutcomeExpired)) => Ok(None),
        response => interpret_client_response(client, response).map(Some),
    }
}

/// The result of a keep-alive request, which extends the timeout of an open transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeepAliveResult {
    /// The timeout was extended.
    Renewed,
    /// There was no response. Retry without waiting another period, because the timeout is only three periods long.
    Retry,
}

/// Interprets the response to a keep-alive request.
///
/// # Errors
/// Another process has ended the transaction or fenced its client, so the writer must stop.
pub fn interpret_keep_alive<T>(
    client: &ClientName,
    id: TxnId,
    response: Result<T, ApiError>,
) -> Result<KeepAliveResult, RuntimeError> {
    match response {
        Ok(_) => Ok(KeepAliveResult::Renewed),
        Err(ApiError::Unavailable { .. }) => Ok(KeepAliveResult::Retry),
        Err(error) => Err(RuntimeError::about_txn(client, id, error)),
    }
}

#[cfg(test)]
mod tests {
    use ratified_protocol::Problem;

    use super::*;
    use crate::error::Cause;

    fn rejected<T>(code: Code) -> Result<T, ApiError> {
        Err(ApiError::Rejected(Box::new(Problem::new(code, "because"))))
    }

    fn client_and_id() -> (ClientName, TxnId) {
        ("job.0".parse().unwrap(), "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap())
    }

    #[test]
    fn an_abort_of_a_committed_transaction_is_not_an_error_but_a_fenced_abort_is() {
        let (client, id) = client_and_id();
        assert!(matches!(interpret_abort(&client, id, rejected(Code::OutcomeCommitted)), Ok(None)));
        let fenced = interpret_abort(&client, id, rejected(Code::Fenced));
        assert!(matches!(fenced, Err(RuntimeError::Fenced { .. })));
    }

    #[test]
    fn an_ack_of_an_expired_outcome_succeeds() {
        assert!(interpret_ack::<()>(rejected(Code::OutcomeExpired)).is_ok());
        assert!(matches!(interpret_ack::<()>(rejected(Code::OutcomeAborted)), Err(RuntimeError::Coordinator(_))));
    }

    #[test]
    fn a_lookup_of_an_unknown_or_expired_transaction_returns_none() {
        let (client, _) = client_and_id();
        for code in [Code::TxnNotFound, Code::OutcomeExpired] {
            assert!(matches!(interpret_lookup(&client, rejected(code)), Ok(None)), "{code}");
        }
        assert!(matches!(
            interpret_lookup(&client, rejected(Code::ClientNotFound)),
            Err(RuntimeError::ClientUnknown { .. })
        ));
    }

    #[test]
    fn a_keep_alive_stops_the_writer_only_if_it_is_rejected() {
        let (client, id) = client_and_id();
        let no_response = ApiError::Unavailable { call: "keep-alive", attempts: 1, cause: Cause::new("lost") };
        assert_eq!(interpret_keep_alive(&client, id, Ok(())).unwrap(), KeepAliveResult::Renewed);
        assert_eq!(interpret_keep_alive::<()>(&client, id, Err(no_response)).unwrap(), KeepAliveResult::Retry);
        let aborted = interpret_keep_alive::<()>(&client, id, rejected(Code::OutcomeAborted));
        assert!(matches!(aborted, Err(RuntimeError::TxnAborted { .. })));
    }
}
