//! Decides what an error of the driver or of a handler means for the job. No I/O.

use std::{error::Error, fmt::Display, io, iter::successors};

use ratified_runtime::{BoxError, Cause, SinkError};

use crate::{
    Driver, DriverError,
    statements::{Kind, Statements},
};

pub(crate) struct Failure {
    pub(crate) kind: Kind,
    pub(crate) cause: Cause,
    /// The index of the record in its batch, if that is known.
    pub(crate) index: Option<usize>,
    /// See [`Statements::required_column`].
    pub(crate) column_query: Option<String>,
    /// See [`Statements::is_conflict`].
    pub(crate) is_conflict: bool,
}

impl Failure {
    pub(crate) fn new(kind: Kind, message: impl Display) -> Self {
        Self { kind, cause: Cause::new(message.to_string()), index: None, column_query: None, is_conflict: false }
    }

    /// Adds the record's index to an error.
    pub(crate) fn locate(index: Option<usize>, error: SinkError) -> SinkError {
        match index {
            Some(index) => error.at_record(index),
            None => error,
        }
    }

    /// The handler's own verdict counts first, and then the first known error among the sources.
    pub(crate) fn of<D: Driver>(error: impl Into<BoxError>) -> Self {
        let cause = Cause::new(error);
        let mut chain = successors(Some(cause.as_error() as &dyn Error), |error| (*error).source());
        let mut column_query = None;
        let mut is_conflict = false;
        let kind = if cause.is_temporary() {
            Kind::Temporary
        } else if cause.is_invalid_record() {
            Kind::Record
        } else {
            match chain.find_map(|error| D::classify(error).or_else(|| outage(error))) {
                Some(DriverError::Server(error)) => {
                    column_query = D::Dialect::required_column(&error);
                    is_conflict = D::Dialect::is_conflict(&error);
                    D::Dialect::classify(&error)
                }
                Some(DriverError::Unavailable) => Kind::Temporary,
                Some(DriverError::InvalidValue) => Kind::Record,
                Some(DriverError::TooManyParameters) => Kind::TooManyParameters,
                Some(DriverError::Misuse) => Kind::Misuse,
                None => Kind::Permanent,
            }
        };
        // sqlx appends the line in PostgreSQL's own source, which would read as a line of the input.
        let text = cause.to_string();
        match text.rsplit_once(" at line ") {
            Some((message, line))
                if kind == Kind::Record && !cause.is_invalid_record() && line.parse::<u32>().is_ok() =>
            {
                Self { column_query, is_conflict, ..Self::new(kind, message) }
            }
            _ => Self { kind, cause, index: None, column_query, is_conflict },
        }
    }

    /// The error of one of the sink's own statements, for which no record is to blame.
    pub(crate) fn of_control(self, address: &str) -> SinkError {
        let message = format!("database {address}: {}", self.cause);
        match self.kind {
            Kind::Temporary | Kind::ReadOnly => SinkError::indeterminate(message),
            _ => SinkError::unusable(message),
        }
    }
}

fn outage(error: &(dyn Error + 'static)) -> Option<DriverError> {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, HostUnreachable, TimedOut, UnexpectedEof};

    let outages = [BrokenPipe, ConnectionAborted, ConnectionReset, HostUnreachable, TimedOut, UnexpectedEof];
    outages.contains(&error.downcast_ref::<io::Error>()?.kind()).then_some(DriverError::Unavailable)
}
