//! Bounds the memory that rows take once they are split or converted. No I/O.
//!
//! The size of the input says little about that: each cell has a fixed cost, and a map or a JSON line repeats each
//! column's name.

use super::columns::Column;

/// Well above a spreadsheet's 16,384.
pub(super) const MAX_COLUMNS: usize = 100_000;
/// What the rows of one read may take, apart from the text of their cells.
const MAX_READ_BYTES: usize = 16 << 20;
const CELL_BYTES: usize = 32;
const MAX_SAMPLE_CELLS: usize = 250_000;

/// How many rows one read may return. `added` are the values that every row takes from the file's path.
pub(super) fn max_rows(columns: &[Column], added: &[String]) -> usize {
    let names: usize = columns.iter().filter_map(|column| column.field.as_ref()).map(String::len).sum();
    let row_bytes = columns.len() * CELL_BYTES + names + added.iter().map(String::len).sum::<usize>();
    (MAX_READ_BYTES / row_bytes.max(1)).max(1)
}

/// Whether the search for the header must stop at rows with these numbers of cells.
pub(super) fn is_sample_full(widths: impl Iterator<Item = usize>) -> bool {
    widths.sum::<usize>() > MAX_SAMPLE_CELLS
}
