//! Finds the header of a file whose column names are not known in advance.

use std::{cmp::Reverse, collections::BTreeSet};

use super::header::Candidate;

/// Narrower rows of text could be the values of a single column.
const MIN_COLUMNS_BELOW_TITLE: usize = 3;

/// The index of the header: the first row that is not blank, or a much wider row of names below title rows.
pub(super) fn header_index(rows: &[Candidate]) -> usize {
    let is_below_title = |(index, row): &(usize, &Candidate)| {
        let (above, table) = rows.split_at(*index);
        // `name,,` above rows of text could as well be a header with unnamed columns.
        let may_be_data = matches!(above, [title] if title.filled() > 0 && title.cells.len() == row.cells.len() && title.line + 1 == row.line)
            && !table.iter().flat_map(|row| &row.cells).any(|cell| is_number(cell));
        row.filled() >= MIN_COLUMNS_BELOW_TITLE
            && !may_be_data
            && above.iter().all(|title| title.filled() <= 2 && 2 * title.filled() < row.filled())
            && 2 * matching(table) > table.len().max(2)
            && !row.cells.iter().any(|cell| is_number(cell))
    };
    let first = || rows.iter().position(|row| row.filled() > 0).unwrap_or(0);
    rows.iter().enumerate().find(is_below_title).map_or_else(first, |(index, _)| index)
}

/// The line of a wider table that follows the first rows after a blank line, as in a bank statement.
pub(super) fn line_below_preamble(rows: &[Candidate]) -> Option<u64> {
    let width = rows.first()?.cells.len();
    let (above, table) = rows.split_at(rows.iter().position(|row| row.filled() > width)?);
    let (last, header) = (above.last()?, table.first()?);
    let is_apart = last.filled() == 0 || last.line + 1 < header.line;
    let is_table = 2 * matching(table) > table.len().max(2) && !header.cells.iter().any(|cell| is_number(cell));
    (is_apart && is_table).then_some(header.line)
}

/// Ranks the rows as one delimiter splits them; greater is better.
pub(super) fn rank(rows: &[Candidate]) -> Option<(usize, Reverse<usize>, usize)> {
    let (titles, table) = rows.split_at(header_index(rows));
    let width = table.first().map_or(0, |header| header.cells.len());
    (width > 1).then(|| (titles.len() + matching(table), Reverse(titles.len()), width))
}

/// The number of rows that are as wide as the first.
fn matching(rows: &[Candidate]) -> usize {
    rows.iter().filter(|row| rows.first().is_some_and(|first| first.cells.len() == row.cells.len())).count()
}

fn is_number(cell: &str) -> bool {
    cell.contains(|c: char| c.is_ascii_digit()) && cell.trim().parse::<f64>().is_ok()
}

/// Whether a row is more likely data than names. Years are common as the names of later columns.
pub(super) fn is_data(cells: &[String]) -> bool {
    cells.iter().enumerate().any(|(index, cell)| is_number(cell) && (index == 0 || cell.contains('.')))
}

/// Names an unnamed column after its number, and numbers repeated names.
pub(super) fn distinct_names(cells: &[String]) -> Vec<String> {
    let (mut taken, mut seen): (BTreeSet<_>, _) = (cells.iter().cloned().collect(), BTreeSet::new());
    let name = |(number, cell): (usize, &String)| {
        let is_blank = cell.trim().is_empty();
        if !is_blank && seen.insert(cell.clone()) {
            return cell.clone();
        }
        let mut name = format!("{}_{number}", if is_blank { "column" } else { cell });
        while !taken.insert(name.clone()) {
            name.push('_');
        }
        name
    };
    (1..).zip(cells).map(name).collect()
}
