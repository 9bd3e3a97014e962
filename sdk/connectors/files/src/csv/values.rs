//! Converts the cells of a row to the row type, and adds the column and the remedy to serde's errors.

use std::{borrow::Cow, cell::Cell, sync::RwLock};

use ratified_runtime::spi::with_long_numbers;
use serde::de::DeserializeOwned;

use super::{
    cells::{Cells, Untyped},
    columns::{Column, Mismatch, list},
    error::RowError,
    shape::Shape,
    unread::{self, CheckedRows},
};

const BUFFERED_RULE: &str = "an enum or a flattened struct gets cells such as 7, 1.50 and true as numbers and \
    booleans, and all others, such as 007, TRUE and an empty cell, as text. For a text field, list its column in \
    text_columns. For another field, use a plain struct as the row type, and convert it with #[serde(try_from)]";

/// How the rows of one file are deserialized.
#[derive(Debug)]
pub(crate) struct RowType {
    is_one_cell: bool,
    decimal_comma: bool,
    /// Set for an enum or a flattened struct.
    checked: Option<RwLock<CheckedRows>>,
}

impl RowType {
    pub(super) fn new(shape: &Shape, decimal_comma: bool) -> Self {
        let checked = matches!(shape, Shape::Buffered).then(RwLock::default);
        Self { is_one_cell: matches!(shape, Shape::Cell), decimal_comma, checked }
    }

    #[inline]
    pub(super) fn deserialize<T: DeserializeOwned>(
        &self,
        columns: &[Column],
        cells: &[Cow<'_, str>],
    ) -> Result<T, RowError> {
        let has_untyped = Cell::new(false); // Set if the type has requested a cell without stating its type.
        let read = |untyped: Untyped<'_>| {
            let mut row = Cells::new(columns, cells, self.decimal_comma, untyped);
            row.is_at_row = !self.is_one_cell;
            let result = T::deserialize(&mut row);
            has_untyped.set(has_untyped.get() || row.has_untyped);
            result
        };
        let explained = |error| self.explain(error, columns, cells);
        if let Some(checked) = &self.checked {
            let value = read(Untyped::Buffered).map_err(explained)?;
            // serde drops a column that no field reads. This fails if such a cell has a value.
            unread::check(checked, &value, columns, cells, self.decimal_comma)?;
            return Ok(value);
        }
        // A number that an `f64` would change is passed as text first, and as a number if the type rejects that.
        match with_long_numbers(|numbers| read(Untyped::Inferred(numbers))) {
            // A column is undecided if the sink stores text there, but a transform may expect a number. Reading every
            // cell as text would hide this error.
            Err(error @ RowError::Header(Mismatch::Ambiguous(_))) if columns.iter().any(Column::is_undecided) => {
                Err(error)
            }
            // A field with its own `Deserialize` may request any value, and accept only text.
            Err(error) if has_untyped.get() => read(Untyped::Text).map_err(|_| explained(error)),
            result => result.map_err(explained),
        }
    }

    /// Completes an error that has no column, because serde raised it after it had read the cells.
    #[cold]
    fn explain(&self, error: RowError, columns: &[Column], cells: &[Cow<'_, str>]) -> RowError {
        let fields = columns.iter().filter_map(|column| column.field.as_ref());
        let why = match &error {
            // A hand-written `Deserialize` may report an empty cell this way.
            RowError::Header(Mismatch::Missing(field)) if fields.clone().any(|present| present == field) => {
                return RowError::Value(format!("column {field:?} has no value"));
            }
            RowError::Header(_) | RowError::Row(_) => return error,
            RowError::Value(why) | RowError::UnknownVariant(why) => why,
        };
        let remedy = if matches!(error, RowError::UnknownVariant(_)) {
            "; the variant is read from the first column, unless #[serde(tag)] or a field names another".to_owned()
        } else if why.starts_with("invalid type: unit variant") {
            let why =
                "an enum variant with fields needs a column that names it; add #[serde(tag = \"COLUMN\")] to the enum";
            return RowError::Value(why.to_owned());
        } else if self.checked.is_none() {
            String::new()
        } else if why.starts_with("data did not match any variant") {
            format!(
                "; a variant needs named fields that fit the columns {}. Correct the row, or set column_names or \
                 rename_column. To read one cell as the enum, use the row type (T,). Note that {BUFFERED_RULE}",
                list(fields)
            )
        } else {
            format!("; {BUFFERED_RULE}")
        };
        let mut explained = RowError::Value(format!("{why}{remedy}"));
        if let Some((column, cell)) = quoted_cell(why, columns, cells) {
            explained = explained.at(Some(column), cell);
        }
        // Every cell is a valid string, so the row is not at fault.
        if self.checked.is_some() && why.starts_with("invalid type") && why.ends_with("expected a string") {
            return RowError::Header(Mismatch::Ambiguous(explained.to_string()));
        }
        explained
    }
}

/// The cell whose value an error quotes, unless several have that value.
fn quoted_cell<'a>(why: &str, columns: &'a [Column], cells: &'a [Cow<'_, str>]) -> Option<(&'a Column, &'a str)> {
    let (found, _) = why.rsplit_once(", expected ")?;
    let is_quoted = |cell: &str| found.ends_with(&format!(" {cell:?}")) || found.ends_with(&format!(" `{cell}`"));
    let mut quoted = columns.iter().zip(cells).filter(|(_, cell)| is_quoted(cell));
    let (column, cell) = quoted.next()?;
    quoted.next().is_none().then_some((column, cell))
}
