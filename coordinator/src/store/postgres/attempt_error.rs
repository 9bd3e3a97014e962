//! Why one attempt failed, and whether another may succeed.

use ratified_postgres_connect::{SetupError, describe};
use tokio_postgres::{Error, error::SqlState};

use crate::store::StoreError;

const USE_PRIMARY: &str = "set postgres_url to the primary, with a role that may write";
const GRANT: &str =
    "the role needs USAGE on the schema, and SELECT, INSERT, UPDATE and DELETE on ratifyd_owner and ratifyd_log";

#[derive(Debug)]
pub(super) enum AttemptError {
    /// A retry may succeed. The statement may have been committed.
    Temporary(String),
    /// A retry fails until the settings, the role or the server are changed.
    Setup(String),
    /// The schema or a table does not exist.
    NoTables,
    /// The database has responded, and the response ends the operation.
    Final(StoreError),
}

impl AttemptError {
    pub(super) fn standby() -> Self {
        Self::Temporary(format!("the server is a read-only standby; {USE_PRIMARY}"))
    }

    /// A failed connection attempt. `missing` says why a password file supplied no password.
    pub(super) fn from_connect_error(error: &Error, missing: Option<&str>) -> Self {
        let text = describe(error);
        match SetupError::find(&text) {
            Some(setup) => {
                let remedy = missing.filter(|_| setup.is_of_credentials()).unwrap_or(setup.remedy());
                Self::Setup(format!("{text}; {remedy}"))
            }
            None if text.contains("does not allow writes") => Self::Temporary(format!("{text}; {USE_PRIMARY}")),
            None if error.code().is_none_or(is_temporary) => Self::Temporary(text),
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
            Some(&SqlState::INSUFFICIENT_PRIVILEGE) => Self::Setup(format!("{text}; {GRANT}")),
            Some(state) if !is_temporary(state) => Self::Setup(text),
            _ => Self::Temporary(text),
        }
    }
}

impl From<StoreError> for AttemptError {
    fn from(error: StoreError) -> Self {
        Self::Final(error)
    }
}

fn is_temporary(state: &SqlState) -> bool {
    // Two first starts may create the tables at once.
    let races =
        [SqlState::UNIQUE_VIOLATION, SqlState::DUPLICATE_SCHEMA, SqlState::DUPLICATE_TABLE, SqlState::DUPLICATE_OBJECT];
    // The classes: connection, rollback, resources, prerequisites, operator intervention, system.
    races.contains(state) || matches!(state.code().get(..2), Some("08" | "40" | "53" | "55" | "57" | "58"))
}
