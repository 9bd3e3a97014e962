//! Why the cells of a row are not a value of the row type.

use std::fmt;

use ratified_protocol::beginning;
use serde::de;
use thiserror::Error;

use super::{
    columns::{Column, Mismatch, quote},
    row::RowFault,
};

/// A type's own message may repeat the whole value.
const MAX_MESSAGE_BYTES: usize = 1000;

#[derive(Debug, Error)]
pub(crate) enum RowError {
    /// No row of this file can be read.
    #[error("the header does not match the row type")]
    Header(Mismatch),
    /// A bad value whose column is not attached yet.
    #[error("{0}")]
    Value(String),
    /// Like `Value`, for a cell that names no variant of an enum.
    #[error("{0}")]
    UnknownVariant(String),
    #[error("{0}")]
    Row(RowFault),
}

impl RowError {
    #[cold]
    pub(super) fn at(self, column: Option<&Column>, value: &str) -> Self {
        let (Self::Value(why) | Self::UnknownVariant(why), Some(column)) = (&self, column) else { return self };
        Self::Row(RowFault::Invalid { why: format!("column {}, value {}: {why}", quote(&column.name), quote(value)) })
    }
}

impl de::Error for RowError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::Value(beginning(&message.to_string(), MAX_MESSAGE_BYTES).to_owned())
    }

    fn unknown_variant(variant: &str, expected: &'static [&'static str]) -> Self {
        let message = de::value::Error::unknown_variant(variant, expected).to_string();
        Self::UnknownVariant(beginning(&message, MAX_MESSAGE_BYTES).to_owned())
    }

    fn missing_field(field: &'static str) -> Self {
        Self::Header(Mismatch::Missing(field.to_owned()))
    }

    fn unknown_field(field: &str, _: &'static [&'static str]) -> Self {
        let why = format!("the row type does not allow column {}; set rename_column or ignore_column", quote(field));
        Self::Header(Mismatch::Ambiguous(why))
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self::Header(Mismatch::Ambiguous(format!("two columns match {field:?}; rename one, or set ignore_column")))
    }
}
