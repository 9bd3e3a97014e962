//! The errors of a query source.

use ratified_runtime::Cause;

use crate::database::Failure;

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("{0}")]
    Database(Failure),
    /// Reading on would give a wrong result.
    #[error("{0}")]
    Refused(String),
    /// Rows at or before the position may never have been read.
    #[error("{fact}; {remedy}")]
    Lost { fact: String, remedy: String },
}

impl ReadError {
    pub(super) fn into_cause(self) -> Cause {
        match &self {
            Self::Lost { .. } => Cause::lost(self),
            Self::Database(failure) if failure.certainty().is_some() => Cause::temporary(self),
            _ => Cause::new(self),
        }
    }
}

impl From<Failure> for ReadError {
    fn from(failure: Failure) -> Self {
        Self::Database(failure)
    }
}

impl From<tokio_postgres::Error> for ReadError {
    fn from(error: tokio_postgres::Error) -> Self {
        Failure::permanent("decode the server's response", Cause::new(error).to_string()).into()
    }
}
