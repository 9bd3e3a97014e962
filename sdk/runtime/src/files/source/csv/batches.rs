//! CSV rows as batches.

use std::{borrow::Cow, sync::Arc};

use serde::de::DeserializeOwned;

use super::{
    RowFault,
    columns::{Column, Mismatch},
    reader::RowReader,
    values::{self, RowError},
};
use crate::files::source::{
    BatchError, BatchFormat, FileRecord, FileSourceError,
    batches::convert_block,
    blocks::Block,
    cursor::Reader,
    input::Input,
    typed::{Decode, Demand},
};

/// The cells of consecutive CSV rows, without their quotes. Every row has one cell per column.
#[derive(Debug, Clone, Copy)]
pub struct CsvRows<'a> {
    columns: &'a [Column],
    cells: &'a [Cow<'a, str>],
    decimal_comma: bool,
    has_ambiguous_points: bool,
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
        values::deserialize_cell(cell, self.decimal_comma).map_err(|why| self.invalid(row, column, why))
    }

    /// The error for an invalid cell, with its column's name and its value.
    #[cold]
    pub fn invalid(&self, row: usize, column: usize, why: impl ToString) -> BatchError {
        let error = RowError::Value(why.to_string()).at(self.columns.get(column), self.text(row, column));
        BatchError::Row { index: row, reason: error.to_string() }
    }
}

pub(super) struct BatchReader<F> {
    pub(super) rows: RowReader,
    pub(super) format: Arc<F>,
}

impl<F: BatchFormat> Reader for BatchReader<F> {
    fn input(&mut self) -> &mut Input {
        self.rows.input()
    }

    fn max_lines(&self) -> usize {
        self.rows.max_lines()
    }
}

impl<F: BatchFormat> Decode<F::Batch> for BatchReader<F> {
    fn has_header(&self) -> bool {
        true
    }

    fn lacks_header(&self) -> bool {
        self.rows.lacks_header()
    }

    fn decode(
        &mut self,
        demand: Demand<'_, F::Batch>,
        out: &mut Vec<FileRecord<F::Batch>>,
    ) -> Result<(), FileSourceError> {
        let (format, decimal_comma) = (&*self.format, self.rows.decimal_comma());
        let has_ambiguous_points = self.rows.has_ambiguous_points();
        let is_read = self.rows.read_blocks(demand, out, |plain, block: &Block<'_>| {
            let (columns, width) = (plain.columns(), plain.columns().len());
            let mut cells = Vec::with_capacity(block.len() * width);
            let count = block.lines().take_while(|line| plain.split(line, &mut cells)).count();
            convert_block(format, block, count, demand.is_batched, |rows| {
                let cells = cells.get(rows.start * width..rows.end * width).unwrap_or_default();
                format.convert_csv(&CsvRows { columns, cells, decimal_comma, has_ambiguous_points })
            })
        })?;
        if !is_read {
            let record = self.rows.next_record(|columns, cells| {
                format.convert_csv(&CsvRows { columns, cells, decimal_comma, has_ambiguous_points }).map_err(row_error)
            })?;
            out.extend(record.map(|record| record.sized(|batch| format.memory_bytes(batch))));
        }
        Ok(())
    }
}

fn row_error(error: BatchError) -> RowError {
    match error {
        BatchError::Row { reason, .. } => RowError::Row(RowFault::Invalid { why: reason }),
        BatchError::MissingColumn(name) => RowError::Header(Mismatch::Missing(name)),
        BatchError::Unusable(why) => RowError::Header(Mismatch::Ambiguous(why)),
    }
}
