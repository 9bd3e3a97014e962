//! The rows of a block, as a batch format sees them.

use std::borrow::Cow;

use serde::de::DeserializeOwned;

use super::{
    cells::{Cells, Untyped},
    columns::Column,
    error::RowError,
};
use crate::error::BatchError;

/// The cells of consecutive CSV rows, without their quotes. Every row has one cell per column.
#[derive(Debug, Clone, Copy)]
pub struct CsvRows<'a> {
    pub(crate) columns: &'a [Column],
    pub(crate) cells: &'a [Cow<'a, str>],
    pub(crate) decimal_comma: bool,
    pub(crate) has_ambiguous_points: bool,
}

impl<'a> CsvRows<'a> {
    /// The number of rows.
    pub fn count(&self) -> usize {
        self.cells.len() / self.columns.len().max(1)
    }

    /// The index and name of each column that is not ignored, in the file's order.
    pub fn columns(&self) -> impl Iterator<Item = (usize, &'a str)> + use<'a> {
        self.columns.iter().enumerate().filter_map(|(index, column)| Some((index, column.field.as_deref()?)))
    }

    /// The text of a cell. It is empty if the cell does not exist.
    #[inline]
    pub fn text(&self, row: usize, column: usize) -> &'a str {
        self.cells.get(row * self.columns.len() + column).map_or("", |cell| cell)
    }

    /// Whether numbers have a decimal comma.
    pub const fn has_decimal_comma(&self) -> bool {
        self.decimal_comma
    }

    /// Whether a point may group thousands, as in `12.000`: the file has semicolons, and the program has set neither
    /// `delimiter` nor `decimal_comma`.
    pub const fn has_ambiguous_points(&self) -> bool {
        self.has_ambiguous_points
    }

    /// Reads a cell as a struct's field of type `T` would.
    ///
    /// # Errors
    /// The cell is not a `T`.
    #[inline]
    pub fn parse<T: DeserializeOwned>(&self, row: usize, column: usize) -> Result<T, BatchError> {
        let cell = self.cells.get(row * self.columns.len() + column).map(std::slice::from_ref).unwrap_or_default();
        let mut cell = Cells::new(&[], cell, self.decimal_comma, Untyped::Text);
        T::deserialize(&mut cell).map_err(|why| self.invalid(row, column, why))
    }

    /// The error for an invalid cell, with its column's name and its value.
    #[cold]
    pub fn invalid(&self, row: usize, column: usize, why: impl ToString) -> BatchError {
        let error = RowError::Value(why.to_string()).at(self.columns.get(column), self.text(row, column));
        BatchError::Row { index: row, reason: error.to_string() }
    }
}
