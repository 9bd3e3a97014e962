//! Finds the header of a file whose column names are not known in advance.

use std::collections::BTreeSet;

use super::{
    record::{Framed, Records},
    size::MAX_COLUMNS,
};
use crate::FilePosition;

/// Narrower rows of text could be the values of a single column.
const MIN_COLUMNS_BELOW_TITLE: usize = 3;

/// A non-blank row that may be the header.
pub(super) struct Candidate {
    pub(super) line: u64,
    pub(super) end: FilePosition,
    pub(super) cells: Vec<String>,
    /// Text follows a closing quote.
    pub(super) is_misquoted: bool,
}

impl Candidate {
    pub(super) fn of(records: &Records, framed: &Framed, end: FilePosition) -> Self {
        // One more cell shows that the row is too wide.
        let cells = records.fields.iter().take(MAX_COLUMNS + 1);
        Self {
            line: framed.line,
            end,
            is_misquoted: framed.misquoted.is_some(),
            cells: cells.map(|cell| String::from_utf8_lossy(cell).into_owned()).collect(),
        }
    }

    /// Whether a blank line or row separates this row from the next one.
    pub(super) fn is_apart_from(&self, next: &Self) -> bool {
        self.filled() == 0 || self.end.lines + 1 < next.line
    }

    pub(super) fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.trim().is_empty()).count()
    }
}

/// The index of the header: the first row that is not blank, or a much wider row of names below title rows.
pub(super) fn header_index(rows: &[Candidate]) -> usize {
    let is_below_title = |(index, row): &(usize, &Candidate)| {
        let (above, table) = rows.split_at(*index);
        // `name,,` above rows of text could as well be a header with unnamed columns.
        let is_like_header = |title: &Candidate| title.filled() > 0 && title.cells.len() == row.cells.len();
        let may_be_data = matches!(above, [title] if is_like_header(title) && title.line + 1 == row.line)
            && !table.iter().flat_map(|row| &row.cells).any(|cell| is_number(cell));
        row.filled() >= MIN_COLUMNS_BELOW_TITLE
            && !may_be_data
            && above.iter().all(|title| title.filled() <= 2 && 2 * title.filled() < row.filled())
            && is_table(table)
            && !row.cells.iter().any(|cell| is_number(cell))
    };
    let first = || rows.iter().position(|row| row.filled() > 0).unwrap_or(0);
    rows.iter().enumerate().find(is_below_title).map_or_else(first, |(index, _)| index)
}

/// The header of a table that follows the first rows and does not fit them, as in a bank statement. With `is_wary`,
/// which is the source's `infer_header`, it may have as many fields as they do.
pub(super) fn line_below_preamble(rows: &[Candidate], is_wary: bool) -> Option<u64> {
    let first = rows.first()?;
    let is_value = |row: &Candidate, column: usize| row.cells.get(column).is_some_and(|cell| kind(cell).is_some());
    let is_header = |index: &usize| {
        let (above, table) = rows.split_at(*index);
        let (Some(last), Some((header, body))) = (above.last(), table.split_first()) else { return false };
        let columns = || 0..header.cells.len();
        if header.filled() < 2 || header.cells == first.cells || columns().any(|column| is_value(header, column)) {
            return false;
        }
        let has_values = |rows: &[Candidate], column| rows.iter().any(|row| is_value(row, column));
        let is_apart = last.is_apart_from(header);
        let is_wider = above.iter().all(|row| row.filled() < header.filled());
        let has_same_width = header.cells.len() == first.cells.len();
        let is_other_table = if is_apart && is_wider {
            true
        } else if is_apart && has_same_width {
            is_wary && columns().any(|column| has_values(body, column) && !has_values(above, column))
        } else {
            (is_apart || is_wider) && (is_wary || !has_same_width) && columns().any(|column| has_values(body, column))
        };
        is_other_table && is_table(table)
    };
    (1..rows.len()).find(is_header).and_then(|index| Some(rows.get(index)?.line))
}

/// The first line of the table, if the first row has text in at most its first cell and most rows are wider.
pub(super) fn line_below_title(rows: &[Candidate]) -> Option<u64> {
    let is_narrow = |row: &&Candidate| row.cells.iter().skip(1).all(|cell| cell.trim().is_empty());
    let (titles, table) = rows.split_at(rows.iter().take_while(is_narrow).count());
    let wide = table.iter().filter(|row| !is_narrow(row)).count();
    table.first().filter(|_| !titles.is_empty() && wide >= 2 && 2 * wide >= rows.len()).map(|row| row.line)
}

pub(super) fn usual_width(rows: &[Candidate]) -> usize {
    let count = |width: &usize| rows.iter().filter(|row| row.cells.len() == *width).count();
    rows.iter().rev().map(|row| row.cells.len()).max_by_key(count).unwrap_or(0)
}

/// Whether at least two rows, and most, are as wide as the first.
fn is_table(rows: &[Candidate]) -> bool {
    let Some(first) = rows.first() else { return false };
    2 * rows.iter().filter(|row| row.cells.len() == first.cells.len()).count() > rows.len().max(2)
}

fn is_number(cell: &str) -> bool {
    cell.contains(|c: char| c.is_ascii_digit()) && cell.trim().parse::<f64>().is_ok()
}

/// The kinds of value that a column name rarely is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Year,
    Number,
    DateOrTime,
    Uuid,
    Email,
    Boolean,
}

pub(super) fn kind(cell: &str) -> Option<Kind> {
    let cell = cell.trim();
    let is_digit = |c: char| c.is_ascii_digit();
    let is_time_part = |c: char| is_digit(c) || "-/.:+ TZ".contains(c);
    let is_address = |(user, host): (&str, &str)| !user.is_empty() && host.contains('.');
    if cell.parse::<u16>().is_ok_and(|year| (1800..=2200).contains(&year)) {
        Some(Kind::Year)
    } else if is_number(&cell.trim_matches(['$', '€', '£', '¥', '%', ' ']).replace(',', "")) {
        Some(Kind::Number)
    } else if cell.starts_with(is_digit)
        && cell.split(['-', '/', '.', ':']).count() > 2
        && cell.chars().all(is_time_part)
    {
        Some(Kind::DateOrTime)
    } else if cell.len() == 36 && uuid::Uuid::try_parse(cell).is_ok() {
        Some(Kind::Uuid)
    } else if cell.split_once('@').is_some_and(is_address) && !cell.contains(' ') {
        Some(Kind::Email)
    } else {
        (cell.eq_ignore_ascii_case("true") || cell.eq_ignore_ascii_case("false")).then_some(Kind::Boolean)
    }
}

/// Whether the first row is data: one of its cells is the same kind of value as most of those below it. Years, dates
/// and a count from 1 are common as the names of later columns, above numbers.
///
/// With `is_wary`, a number in the first column or a fraction in any suffices.
pub(super) fn starts_with_data(rows: &[Candidate], is_wary: bool) -> bool {
    let Some((first, below)) = rows.split_first() else { return false };
    let integers: Vec<_> = first.cells.iter().skip(1).filter_map(|cell| cell.trim().parse::<u32>().ok()).collect();
    let count_start = if integers.first() == Some(&0) { 0 } else { 1 };
    let is_count = integers.len() > 1 && integers.iter().zip(count_start..).all(|(found, next)| *found == next);
    first.cells.iter().enumerate().any(|(index, cell)| {
        let Some(own) = kind(cell).filter(|_| index == 0 || !is_count) else { return false };
        let values: Vec<_> =
            below.iter().filter_map(|row| row.cells.get(index)).filter(|cell| !cell.trim().is_empty()).collect();
        let is_alike = |other: Option<Kind>| other == Some(own) || (own == Kind::Number && other == Some(Kind::Year));
        (is_wary && is_number(cell) && (index == 0 || cell.contains('.')))
            || (below.is_empty() && index == 0 && own != Kind::Year)
            || 2 * values.iter().filter(|value| is_alike(kind(value))).count() > values.len()
    })
}

/// Names an unnamed column after its number, and numbers repeated names.
pub(super) fn distinct_names(cells: &[String]) -> Vec<String> {
    let mut taken: BTreeSet<_> = cells.iter().cloned().collect();
    let mut seen = BTreeSet::new();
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
