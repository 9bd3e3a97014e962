//! Decides what an error of the driver or of a handler means for the job. No I/O.

use std::{error::Error, fmt::Display, io};

use ratified_runtime::{BoxError, Cause, SinkError};

use crate::{
    Driver, DriverError,
    statements::{Kind, Statements},
};

/// The messages of conflicts between transactions, and their codes in the drivers' `Debug` output.
const CONFLICTS: [&str; 10] = [
    "deadlock detected",
    "could not serialize access",
    "could not obtain lock",
    "canceling statement due to",
    "cached plan must not change",
    "1213 (40001)",
    "1205 (HY000)",
    "Deadlock found",
    "E40P01",
    "E40001",
];
pub(crate) const KEPT_STATEMENT: &str = "A prepared statement belongs to one connection, and the handler gets \
    different ones. Prepare it on `db` in each call. Behind a pooler, mark the query .persistent(false)";
/// Precedes a server's message in the text of sqlx's error.
const SQLX_PREFIX: &str = "error returned from database: ";

/// What an error has among its sources.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// Only errors of the program, which may have turned the driver's error into text.
    Program,
    /// The driver's connection was lost or refused.
    Outage,
    /// Another error of the driver, one of the sink, or a network error of the handler.
    Known,
}

pub(crate) struct Failure {
    pub(crate) kind: Kind,
    pub(crate) cause: Cause,
    /// The index of the record in its batch, if that is known.
    pub(crate) index: Option<usize>,
    /// See [`Statements::required_column`].
    pub(crate) column_query: Option<String>,
    /// See [`Statements::is_conflict`].
    pub(crate) is_conflict: bool,
    pub(crate) origin: Origin,
    /// The statement was rejected because a transaction is open or has failed.
    pub(crate) is_in_transaction: bool,
}

/// Outside the output's handler, no record can have caused a failure.
pub(crate) fn without_record(mut failure: Failure) -> Failure {
    if failure.kind == Kind::Record {
        failure.kind = Kind::Permanent;
    }
    failure
}

impl Failure {
    pub(crate) fn new(kind: Kind, message: impl Display) -> Self {
        Self::with_cause(kind, Cause::new(message.to_string()))
    }

    const fn with_cause(kind: Kind, cause: Cause) -> Self {
        Self {
            kind,
            cause,
            index: None,
            column_query: None,
            is_conflict: false,
            origin: Origin::Known,
            is_in_transaction: false,
        }
    }

    pub(crate) fn locate(index: Option<usize>, error: SinkError) -> SinkError {
        match index {
            Some(index) => error.at_record(index),
            None => error,
        }
    }

    /// The handler's verdict counts, unless it blames a record for what has happened to the transaction. Without a
    /// verdict, the first known error among the sources counts. A *verdict* is a `Cause` that the handler has marked as
    /// temporary or as an invalid record.
    pub(crate) fn of<D: Driver>(error: impl Into<BoxError>) -> Self {
        let mut failure = Self::of_sources::<D>(Cause::new(error));
        // `Swallowed` means that an earlier statement has failed, and `TooLarge` a limit of the server.
        let is_of_transaction = matches!(
            failure.kind,
            Kind::Temporary | Kind::ReadOnly | Kind::SavepointLost | Kind::Swallowed | Kind::TooLarge
        );
        if failure.cause.is_temporary() {
            failure.kind = Kind::Temporary;
        } else if failure.cause.is_invalid_record() && !is_of_transaction {
            failure.kind = Kind::Record;
            failure.column_query = None;
        } else if failure.kind == Kind::Record
            // sqlx appends the line in PostgreSQL's own source, which would read as a line of the input.
            && let Some((message, line)) = failure.cause.to_string().rsplit_once(" at line ")
            && line.parse::<u32>().is_ok()
        {
            failure.cause = Cause::new(message);
        }
        failure
    }

    fn of_sources<D: Driver>(cause: Cause) -> Self {
        let found = cause.chain().find_map(|error| D::classify(error).or_else(|| outage(error, &cause)));
        // The handler's request to another server may fail for one record only, which `skip` must be able to pass.
        let is_of_driver = cause.chain().any(|error| D::classify(error).is_some());
        match found {
            // PostgreSQL does not know the prepared statement.
            Some(DriverError::Server(error)) if error.sqlstate == "26000" => {
                Self::with_cause(Kind::Permanent, cause.with_hint(KEPT_STATEMENT))
            }
            Some(DriverError::Server(error)) => Self {
                column_query: D::Dialect::required_column(&error),
                is_conflict: D::Dialect::is_conflict(&error),
                is_in_transaction: matches!(error.sqlstate.as_str(), "25001" | "25P02"),
                ..Self::with_cause(D::Dialect::classify(&error), cause)
            },
            Some(DriverError::Unavailable) if !is_of_driver => Self::with_cause(Kind::Temporary, cause),
            Some(DriverError::Unavailable) => {
                Self { origin: Origin::Outage, ..Self::with_cause(Kind::Temporary, cause) }
            }
            Some(DriverError::InvalidValue) => Self::with_cause(Kind::Record, cause),
            Some(DriverError::TooManyParameters) => Self::with_cause(Kind::TooManyParameters, cause),
            Some(DriverError::Misuse) => Self::with_cause(Kind::Misuse, cause),
            Some(DriverError::Other) => Self::with_cause(Kind::Permanent, cause),
            None if quotes_conflict_of_sqlx(&cause.to_string()) => Self::with_cause(Kind::Temporary, cause),
            None => Self { origin: Origin::Program, ..Self::with_cause(Kind::Permanent, cause) },
        }
    }

    /// Whether the program's text mentions a conflict. The text may quote a record, so this counts only if the
    /// transaction has failed too.
    pub(crate) fn mentions_conflict(&self) -> bool {
        let text = self.cause.to_string();
        self.origin == Origin::Program && CONFLICTS.iter().any(|conflict| text.contains(conflict))
    }

    /// Whether the program blames a record with tokio-postgres's "db error", the text of every error of the server.
    pub(crate) fn may_hide_conflict(&self) -> bool {
        let text = self.cause.to_string();
        let is_opaque = text.contains("db error") && !text.contains(SQLX_PREFIX) && !text.contains("ERROR: ");
        self.kind == Kind::Record && self.origin == Origin::Program && is_opaque
    }
}

/// This needs no failed transaction as evidence, because a dropped `db.begin()` has already rolled the failure back.
fn quotes_conflict_of_sqlx(text: &str) -> bool {
    text.split_once(SQLX_PREFIX)
        .is_some_and(|(_, message)| CONFLICTS.iter().any(|conflict| message.starts_with(conflict)))
}

fn outage(error: &(dyn Error + 'static), whole: &Cause) -> Option<DriverError> {
    use io::ErrorKind as Io;

    let is_outage = match error.downcast_ref::<io::Error>()?.kind() {
        Io::BrokenPipe
        | Io::ConnectionAborted
        | Io::ConnectionRefused
        | Io::ConnectionReset
        | Io::HostUnreachable
        | Io::TimedOut => true,
        // A decoder reports a truncated record in the same way.
        Io::UnexpectedEof => !whole.is_invalid_record(),
        _ => false,
    };
    is_outage.then_some(DriverError::Unavailable)
}
