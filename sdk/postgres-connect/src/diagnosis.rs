//! Describes and classifies the driver's errors.

use std::fmt::Write as _;

use tokio_postgres::{
    Error,
    error::{DbError, SqlState},
};

use crate::rules::{SetupError, is_gateway_error};

impl SetupError {
    /// Recognizes one by its SQLSTATE if that is specific, because the server may translate its messages.
    pub fn of(error: &Error) -> Option<Self> {
        if error.code() == Some(&SqlState::INVALID_PASSWORD) {
            return Some(Self::CREDENTIALS);
        }
        Self::find(&describe(error))
    }
}

/// Whether a provider's gateway reports passing trouble. The request may have reached the server.
pub fn is_gateway_outage(error: &DbError) -> bool {
    is_gateway_error(error.code().code(), error.routine()) && SetupError::find(error.message()).is_none()
}

/// The error with its causes, or with the server's SQLSTATE, detail and hint.
pub fn describe(error: &Error) -> String {
    let Some(db_error) = error.as_db_error() else { return with_causes(error) };
    let mut text = format!("{}: {} (SQLSTATE {})", db_error.severity(), db_error.message(), db_error.code().code());
    for (what, more) in [("detail", db_error.detail()), ("hint", db_error.hint()), ("where", db_error.where_())] {
        if let Some(more) = more {
            // Writing to a string cannot fail.
            let _ = write!(text, "; {what}: {more}");
        }
    }
    text
}

/// The text of an error, followed by those of its sources.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let _ = write!(text, ": {error}");
        source = error.source();
    }
    text
}
