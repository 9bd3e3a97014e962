//! Classifies the errors of database calls: permanent or temporary, and whether the call may have taken effect.

use std::{io, time::Duration};

use ratified_postgres_connect::{SetupError, describe, is_gateway_error};
use ratified_runtime::{SinkError, spi::Certainty};
use tokio_postgres::{
    Error, Row,
    error::{DbError, SqlState},
    types::FromSql,
};

const READ_ONLY: &str = "the server is a standby, or default_transaction_read_only is on, as during a switchover or \
    when the disk is full. A running job continues once the server allows writes";

#[derive(Debug)]
pub(crate) struct Failure {
    doing: String,
    why: Why,
}

#[derive(Debug)]
enum Why {
    Driver(Box<Error>),
    /// A failure that this crate has detected or explained itself.
    Other {
        text: String,
        certainty: Option<Certainty>,
    },
}

impl Failure {
    pub(crate) fn new(doing: &str, error: Error) -> Self {
        Self { doing: doing.to_owned(), why: Why::Driver(Box::new(error)) }
    }

    fn other(doing: &str, text: String, certainty: Option<Certainty>) -> Self {
        Self { doing: doing.to_owned(), why: Why::Other { text, certainty } }
    }

    /// A failed connection attempt. `missing` says why the password file supplied no password. A changing password
    /// `may_be_rotating` once it has worked, so its rejection is temporary.
    pub(super) fn of_connect(doing: &str, error: Error, missing: Option<&str>, may_be_rotating: bool) -> Self {
        let text = describe(&error);
        match SetupError::of(&error) {
            Some(setup) if setup.is_of_credentials() => {
                let why = format!("{text}; {}", missing.unwrap_or(setup.remedy()));
                if may_be_rotating { Self::temporary(doing, why) } else { Self::permanent(doing, why) }
            }
            Some(setup) => Self::permanent(doing, format!("{text}; {}", setup.remedy())),
            None => Self::new(doing, error),
        }
    }

    /// A failure of the statements that begin each transaction. They divide by zero after a restart or a failover.
    pub(super) fn of_prelude(self) -> Self {
        if !self.is(&SqlState::DIVISION_BY_ZERO) {
            return self;
        }
        Self::temporary(&self.doing, "the server behind the pooler has restarted or changed")
    }

    /// A failed call on an open connection. The driver reports a keepalive timeout only as a closed connection.
    pub(super) fn of_call(doing: &str, server: &str, error: Error) -> Self {
        if error.is_closed() {
            let text = format!("connection closed (database {server})");
            return Self::other(doing, text, Some(Certainty::Indeterminate));
        }
        Self::new(doing, error)
    }

    pub(super) fn timeout(doing: &str, server: &str, after: Duration) -> Self {
        let text = format!("no response within {after:?} from {server}; check the server, or raise Database::timeout");
        Self::other(doing, text, Some(Certainty::Indeterminate))
    }

    pub(crate) fn permanent(doing: &str, why: impl Into<String>) -> Self {
        Self::other(doing, why.into(), None)
    }

    /// A write that was withheld, because the server's transactions are read-only.
    pub(crate) fn read_only(doing: &str) -> Self {
        Self::temporary(doing, READ_ONLY)
    }

    /// Nothing has changed, and a retry may succeed.
    pub(super) fn temporary(doing: &str, why: impl Into<String>) -> Self {
        Self::other(doing, why.into(), Some(Certainty::Determinate))
    }

    pub(crate) fn db_error(&self) -> Option<&DbError> {
        let Why::Driver(error) = &self.why else { return None };
        error.as_db_error()
    }

    pub(crate) fn is(&self, state: &SqlState) -> bool {
        self.db_error().is_some_and(|error| error.code() == state)
    }

    /// `None` for a permanent failure. For a temporary one, whether it is known to have changed nothing.
    pub(crate) fn certainty(&self) -> Option<Certainty> {
        match &self.why {
            Why::Other { certainty, .. } => *certainty,
            Why::Driver(error) => match error.as_db_error() {
                Some(response) => of_response(response.code(), response.routine(), response.message()),
                None => of_driver(error),
            },
        }
    }

    /// Converts the failure of an atomic step. A temporary failure of such a step is known to have changed nothing.
    pub(crate) fn into_determinate(self) -> SinkError {
        match self.certainty() {
            Some(_) => SinkError::determinate(self.to_string()),
            None => SinkError::rejected(self.to_string()),
        }
    }
}

impl From<Failure> for SinkError {
    fn from(failure: Failure) -> Self {
        match failure.certainty() {
            Some(Certainty::Determinate) => Self::determinate(failure.to_string()),
            Some(Certainty::Indeterminate) => Self::indeterminate(failure.to_string()),
            None => Self::rejected(failure.to_string()),
        }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.why {
            Why::Other { text, .. } => write!(f, "{}: {text}", self.doing),
            Why::Driver(error) if self.is(&SqlState::READ_ONLY_SQL_TRANSACTION) => {
                write!(f, "{}: {}; {READ_ONLY}", self.doing, describe(error))
            }
            Why::Driver(error) => write!(f, "{}: {}", self.doing, describe(error)),
        }
    }
}

pub(crate) fn value_at<'a, T: FromSql<'a>>(row: &'a Row, column: usize, doing: &str) -> Result<T, Failure> {
    row.try_get(column).map_err(|error| Failure::new(doing, error))
}

/// Classifies an error without an SQLSTATE. A TLS error, such as a rejected certificate, is permanent. Any other
/// connection error is temporary.
fn of_driver(error: &Error) -> Option<Certainty> {
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        let wrapped = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
        if cause.is::<rustls::Error>() || wrapped.is_some_and(|inner| inner.is::<rustls::Error>()) {
            return None;
        }
        source = cause.source();
    }
    Some(Certainty::Indeterminate)
}

/// Classifies an error that the server, or a gateway in front of it, has sent.
pub(crate) fn of_response(state: &SqlState, routine: Option<&str>, message: &str) -> Option<Certainty> {
    if is_gateway_error(state.code(), routine) {
        // The gateway may have lost the server after it had forwarded the request.
        return if SetupError::find(message).is_some() { None } else { Some(Certainty::Indeterminate) };
    }
    // Two sessions that change one catalog row at once get an internal error.
    if message.starts_with("tuple concurrently") {
        return Some(Certainty::Determinate);
    }
    // A missing replica identity needs an ALTER TABLE, so a retry cannot succeed.
    if routine == Some("CheckCmdReplicaIdentity") {
        return None;
    }
    of_state(state)
}

/// PostgreSQL, Appendix A: the class of an SQLSTATE is its first two characters.
fn of_state(state: &SqlState) -> Option<Certainty> {
    if *state == SqlState::DATABASE_DROPPED {
        return None;
    }
    if *state == SqlState::T_R_STATEMENT_COMPLETION_UNKNOWN {
        return Some(Certainty::Indeterminate);
    }
    match state.code().get(..2).unwrap_or_default() {
        // Connection, operator intervention, system error. An internal error or corrupt data (XX) recurs.
        "08" | "57" | "58" => Some(Certainty::Indeterminate),
        // Transaction rollback, insufficient resources, object not in prerequisite state. The server has undone the
        // statement.
        "40" | "53" | "55" => Some(Certainty::Determinate),
        // The server has ended the session. It may have done so before the statement arrived, or after a lost response.
        "25" if *state == SqlState::IDLE_IN_TRANSACTION_SESSION_TIMEOUT => Some(Certainty::Indeterminate),
        // A standby, a primary that has become one, or one whose provider has stopped writes.
        "25" if *state == SqlState::READ_ONLY_SQL_TRANSACTION => Some(Certainty::Determinate),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use ratified_servers::gateway::POSTGRES_RESPONSES;

    use super::*;

    #[test]
    fn a_gateway_reports_an_outage_unless_the_setup_is_wrong() {
        for (provider, code, message, is_outage) in POSTGRES_RESPONSES {
            let is_retried = of_response(&SqlState::from_code(code), None, message).is_some();
            assert_eq!(is_retried && SetupError::find(message).is_none(), *is_outage, "{provider}: {message}");
        }
    }

    #[test]
    fn sql_states_are_classified_by_whether_they_are_temporary_and_may_have_taken_effect() {
        for (state, expected) in [
            (SqlState::ADMIN_SHUTDOWN, Some(Certainty::Indeterminate)),
            (SqlState::CONNECTION_FAILURE, Some(Certainty::Indeterminate)),
            (SqlState::IO_ERROR, Some(Certainty::Indeterminate)),
            (SqlState::T_R_STATEMENT_COMPLETION_UNKNOWN, Some(Certainty::Indeterminate)),
            (SqlState::IDLE_IN_TRANSACTION_SESSION_TIMEOUT, Some(Certainty::Indeterminate)),
            (SqlState::DISK_FULL, Some(Certainty::Determinate)),
            (SqlState::T_R_SERIALIZATION_FAILURE, Some(Certainty::Determinate)),
            (SqlState::LOCK_NOT_AVAILABLE, Some(Certainty::Determinate)),
            (SqlState::READ_ONLY_SQL_TRANSACTION, Some(Certainty::Determinate)),
            (SqlState::IN_FAILED_SQL_TRANSACTION, None),
            (SqlState::DATABASE_DROPPED, None),
            (SqlState::INTERNAL_ERROR, None),
            (SqlState::DATA_CORRUPTED, None),
            (SqlState::INVALID_TEXT_REPRESENTATION, None),
            (SqlState::UNIQUE_VIOLATION, None),
            (SqlState::INSUFFICIENT_PRIVILEGE, None),
            (SqlState::UNDEFINED_TABLE, None),
            (SqlState::INVALID_PASSWORD, None),
        ] {
            assert_eq!(of_response(&state, Some("exec_simple_query"), ""), expected, "{}", state.code());
        }
    }
}
