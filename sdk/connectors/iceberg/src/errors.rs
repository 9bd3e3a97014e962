//! The errors for a table, or for staged files, that the sink cannot use.

use std::fmt::Display;

use ratified_runtime::SinkError;

pub(crate) fn unsupported(feature: impl Display, remedy: &str) -> SinkError {
    SinkError::unusable(format!("the Iceberg table uses {feature}, which this sink does not support; {remedy}"))
}

pub(crate) fn invalid(problem: impl Display) -> SinkError {
    SinkError::unusable(format!("invalid Iceberg metadata: {problem}; check the table with another client"))
}

pub(crate) fn malformed_note(problem: impl Display) -> SinkError {
    SinkError::unusable(format!("the note of the staged Iceberg files is malformed: {problem}; restore it"))
}
