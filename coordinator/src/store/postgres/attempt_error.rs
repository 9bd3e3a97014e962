//! Classifies the failure of one attempt at a PostgreSQL operation, which determines whether it is retried.

use ratified_postgres_connect::{SetupError, describe, is_gateway_outage};
use tokio_postgres::{Error, error::SqlState};

use crate::store::StoreError;

const USE_PRIMARY: &str = "set postgres_url to the primary, with a role that may write";
const GRANT_PRIVILEGES: &str =
    "the role needs USAGE on the schema, and SELECT, INSERT, UPDATE and DELETE on ratifyd_owner and ratifyd_log";

#[derive(Debug)]
pub(super) enum AttemptError {
    /// A retry may succeed. The statement may have been committed.
    Temporary(String),
    /// A configuration error: retries fail until the settings, the role or the server are changed.
    Setup(String),
    /// The schema or a table does not exist.
    NoTables,
    /// The database's response rules out a retry, for example because another coordinator owns the store.
    Final(StoreError),
}

impl AttemptError {
    /// Creates the error for a read-only standby. It is temporary, because a failover may be in progress.
    pub(super) fn standby() -> Self {
        Self::Temporary(format!("the server is a read-only standby; {USE_PRIMARY}"))
    }

    /// Classifies a failed connection attempt.
    ///
    /// `missing_password_reason` explains why the password file (`.pgpass`) had no password. If PostgreSQL rejected the
    /// credentials, the message gives that reason instead of the generic remedy.
    pub(super) fn from_connect_error(error: &Error, missing_password_reason: Option<&str>) -> Self {
        let text = describe(error);
        match SetupError::of(error) {
            Some(setup) => {
                let remedy = missing_password_reason.filter(|_| setup.is_of_credentials()).unwrap_or(setup.remedy());
                Self::Setup(format!("{text}; {remedy}"))
            }
            // The driver found only read-only standbys.
            None if text.contains("does not allow writes") => Self::Temporary(format!("{text}; {USE_PRIMARY}")),
            None if is_temporary(error) => Self::Temporary(text),
            None => Self::Setup(format!("{text}; check postgres_url and the role's right to connect")),
        }
    }
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> Self {
        let text = describe(&error);
        match error.code() {
            Some(&SqlState::UNDEFINED_TABLE | &SqlState::INVALID_SCHEMA_NAME) => Self::NoTables,
            Some(&SqlState::READ_ONLY_SQL_TRANSACTION) => Self::Temporary(format!("{text}; {USE_PRIMARY}")),
            Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Self::Setup(format!("{text}; {GRANT_PRIVILEGES}")),
            _ if is_temporary(&error) => Self::Temporary(text),
            _ => Self::Setup(text),
        }
    }
}

impl From<StoreError> for AttemptError {
    fn from(error: StoreError) -> Self {
        Self::Final(error)
    }
}

fn is_temporary(error: &Error) -> bool {
    // An error without an SQLSTATE did not come from PostgreSQL, but for example from the network.
    error.as_db_error().is_none_or(|error| is_gateway_outage(error) || is_temporary_state(error.code()))
}

fn is_temporary_state(state: &SqlState) -> bool {
    // These occur when two coordinators create the tables at the same time.
    let creation_races =
        [SqlState::UNIQUE_VIOLATION, SqlState::DUPLICATE_SCHEMA, SqlState::DUPLICATE_TABLE, SqlState::DUPLICATE_OBJECT];
    // The SQLSTATE classes are connection exception (08), transaction rollback (40), insufficient resources (53),
    // object not in prerequisite state (55), operator intervention (57) and system error (58).
    creation_races.contains(state) || matches!(state.code().get(..2), Some("08" | "40" | "53" | "55" | "57" | "58"))
}
