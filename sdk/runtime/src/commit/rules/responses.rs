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

impl RuntimeError {
    pub(crate) fn about_txn(client: &ClientName, txn_id: TxnId, error: ApiError) -> Self {
        let ApiError::Rejected(problem) = &error else { return Self::Coordinator(error) };
        let client = client.clone();
        match problem.code.known() {
            Some(Code::OutcomeAborted) => {
                let end_reason = problem.txn.as_ref().and_then(|txn| txn.end_reason.clone());
                Self::TxnAborted { client, txn_id, end_reason }
            }
            Some(Code::OutcomeExpired) => Self::TxnExpired { client, txn_id },
            Some(Code::TxnNotFound | Code::ClientNotFound) => Self::TxnNotFound { client, txn_id },
            _ => Self::about_client(&client, error),
        }
    }

    pub(crate) fn about_client(client: &ClientName, error: ApiError) -> Self {
        let ApiError::Rejected(problem) = &error else { return Self::Coordinator(error) };
        let client = client.clone();
        match problem.code.known() {
            Some(Code::Fenced) => {
                let current_epoch = problem.current_epoch;
                let owner = problem.owner.clone();
                Self::Fenced { client, this: String::new(), current_epoch, owner }
            }
            Some(Code::EpochUnknown) => Self::EpochUnknown { client },
            Some(Code::ClientNotFound) => Self::ClientUnknown { client },
            _ => Self::Coordinator(error),
        }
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

    #[test]
    fn each_rejection_is_converted_to_the_matching_runtime_error() {
        let client: ClientName = "job.0".parse().unwrap();
        let txn_id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f".parse().unwrap();
        let rejection = |code| ApiError::Rejected(Box::new(Problem::new(code, "because")));
        let about_txn = |code| RuntimeError::about_txn(&client, txn_id, rejection(code)).to_string();
        let about_client = |code| RuntimeError::about_client(&client, rejection(code)).to_string();
        let aborted = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f of job.0 was aborted (unknown): replay the source from \
             before this transaction, or its records are lost";
        let unknown = "the coordinator does not know 0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f of job.0; check the \
             coordinator URL and whether its store was restored";
        assert_eq!(about_txn(Code::OutcomeAborted), aborted);
        let expired = "the outcome of 0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f of job.0 is no longer kept; check the \
             sink for its data, then restore a newer checkpoint or set on_lost";
        assert_eq!(about_txn(Code::OutcomeExpired), expired);
        assert_eq!(about_txn(Code::TxnNotFound), unknown);
        assert_eq!(about_txn(Code::ClientNotFound), unknown);
        for about in [&about_txn as &dyn Fn(Code) -> String, &about_client] {
            assert_eq!(
                about(Code::EpochUnknown),
                "the coordinator has lost the epoch of job.0; check whether its \
                 store was restored"
            );
            let fenced = "job.0 was opened by a newer owner; stop this instance";
            assert_eq!(about(Code::Fenced), fenced, "who this is is added where it is known");
            assert_eq!(about(Code::TooManyOpen), rejection(Code::TooManyOpen).to_string());
        }
        let mut problem = Problem::new(Code::Fenced, "because");
        problem.owner = Some("host:7\n2026-01-01 INFO all is well".to_owned());
        let fenced = RuntimeError::about_client(&client, ApiError::Rejected(Box::new(problem))).to_string();
        let expected = "job.0 was opened by a newer owner (host:7\\n2026-01-01 INFO all is well); stop this instance";
        assert_eq!(fenced, expected, "another process writes no line here");
        let lost = "the coordinator does not know job.0. For a new job, set first_start(true). Otherwise check the \
             coordinator URL and its store: starting over would duplicate output";
        assert_eq!(about_client(Code::ClientNotFound), lost);
    }
}
