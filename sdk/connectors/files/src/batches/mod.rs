//! Records that hold many rows of a file.

#[cfg(feature = "csv")]
mod csv;
pub(crate) mod json;

use ratified_runtime::RecordSize;

#[cfg(feature = "csv")]
use crate::csv::rows::CsvRows;
use crate::{
    error::BatchError,
    records::blocks::{Block, Converted},
};

/// Converts the rows of a file to batches, such as Arrow's. Pass it to `CsvSource::batches_of` or
/// [`JsonLinesSource::batches_of`](crate::JsonLinesSource::batches_of).
///
/// Conversions run on several threads, and may be repeated or discarded. Whether a row is valid must not depend on the
/// other rows of its batch.
pub trait BatchFormat: Send + Sync + 'static {
    /// The record type. A job clones it if a transform can fail.
    type Batch: Clone + Send + 'static;

    /// The CSV columns that are read. They are matched to the header like the fields of a struct. With the default,
    /// none, the format receives the header's own names.
    fn fields(&self) -> Vec<String> {
        Vec::new()
    }

    /// Converts at least one row.
    ///
    /// # Errors
    /// A row is invalid, or the file lacks a column. The default always fails.
    #[cfg(feature = "csv")]
    fn convert_csv(&self, rows: &CsvRows<'_>) -> Result<Self::Batch, BatchError> {
        let _ = rows;
        Err(BatchError::Unusable("this batch format does not read CSV".to_owned()))
    }

    /// Converts at least one line. None is blank.
    ///
    /// # Errors
    /// A line is invalid. The default always fails.
    fn convert_json(&self, lines: &[&str]) -> Result<Self::Batch, BatchError> {
        let _ = lines;
        Err(BatchError::Unusable("this batch format does not read JSON Lines".to_owned()))
    }

    /// The number of columns that each row takes in a batch, however few fields it has. Wider batches get fewer rows.
    fn width(&self) -> usize {
        1
    }

    /// Whether this field of a JSON object must be a number or a boolean. A folder's value is otherwise added as a
    /// string.
    fn rejects_string(&self, field: &str) -> bool {
        let _ = field;
        false
    }

    /// The memory that a batch occupies.
    fn memory_bytes(&self, batch: &Self::Batch) -> usize;
}

/// Converts a block's `rows` up to the first invalid one, and also returns their number. They form one batch. Without
/// `is_batched` each is a batch of its own, as when the job searches for a rejected row.
pub(super) fn convert_block<F: BatchFormat>(
    format: &F,
    block: &Block<'_>,
    mut rows: usize,
    is_batched: bool,
    convert: impl Fn(std::ops::Range<usize>) -> Result<F::Batch, BatchError>,
) -> Converted<F::Batch> {
    let record = |batch: F::Batch, first: usize, rows: usize| {
        let size = RecordSize::new(rows as u64, format.memory_bytes(&batch));
        block.batch(batch, first, size)
    };
    if !is_batched {
        let records: Vec<_> = (0..rows).map_while(|row| Some(record(convert(row..row + 1).ok()?, row, 1))).collect();
        let lines = records.len();
        return (records, lines);
    }
    while rows > 0 {
        match convert(0..rows) {
            Ok(batch) => return (vec![record(batch, 0, rows)], rows),
            // Convert the rows above the invalid one.
            Err(BatchError::Row { index, .. }) => rows = index.min(rows - 1),
            // The caller reports the error when it reads the row by itself.
            Err(_) => break,
        }
    }
    (Vec::new(), 0)
}
