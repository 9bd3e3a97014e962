//! Guesses from the first rows of a file which one is the header, for `header/`, if no column names are known.
//!
//! A *title* is a narrow row above the header, and `header_index` skips it. A *preamble* is any other text above the
//! table, such as the account details of a bank statement. The `line_below` functions and `starts_with_data` only find
//! reasons to reject a header, with an error that names the option to set. With `is_strict`, which is the source's
//! `infer_header`, they reject on weaker evidence.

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

    fn has_number(&self) -> bool {
        self.cells.iter().any(|cell| is_number(cell))
    }

    pub(super) fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.trim().is_empty()).count()
    }
}

/// The index of the header: a much wider row of names below title rows, or else the first row that is not blank.
pub(super) fn header_index(rows: &[Candidate]) -> usize {
    let is_below_titles = |(index, row): (usize, &Candidate)| {
        let (above, table) = rows.split_at(index);
        let has_names = row.filled() >= MIN_COLUMNS_BELOW_TITLE && !row.has_number();
        let is_much_wider = above.iter().all(|title| title.filled() <= 2 && 2 * title.filled() < row.filled());
        // `name,,` directly above rows of text could as well be a header with unnamed columns.
        let is_like_header = |title: &Candidate| title.filled() > 0 && title.cells.len() == row.cells.len();
        let may_be_data = matches!(above, [title] if is_like_header(title) && title.line + 1 == row.line)
            && !table.iter().any(Candidate::has_number);
        has_names && is_much_wider && is_table(table) && !may_be_data
    };
    let first_filled = || rows.iter().position(|row| row.filled() > 0);
    rows.iter().enumerate().position(is_below_titles).or_else(first_filled).unwrap_or(0)
}

/// The line of the header of a second table, which shows that the rows above it are a preamble.
pub(super) fn line_below_preamble(rows: &[Candidate], is_strict: bool) -> Option<u64> {
    let index = (1..rows.len()).find(|index| starts_second_table(rows.split_at(*index), is_strict))?;
    Some(rows.get(index)?.line)
}

fn starts_second_table((above, table): (&[Candidate], &[Candidate]), is_strict: bool) -> bool {
    let (Some(first), Some(last), [header, body @ ..]) = (above.first(), above.last(), table) else { return false };
    let has_names = header.filled() >= 2 && !header.cells.iter().any(|cell| is_typed(cell));
    // A repeated header starts no second table.
    if !has_names || header.cells == first.cells || !is_table(table) {
        return false;
    }
    let is_typed_in = |rows: &[Candidate], column: usize| {
        rows.iter().any(|row| row.cells.get(column).is_some_and(|cell| is_typed(cell)))
    };
    let mut typed_columns = (0..header.cells.len()).filter(|column| is_typed_in(body, *column));
    let is_apart = last.is_apart_from(header);
    let is_wider = above.iter().all(|row| row.filled() < header.filled());
    let has_same_width = header.cells.len() == first.cells.len();
    // A blank line before the row and more names in it are two signs. One alone also needs typed values below.
    match (is_apart, is_wider) {
        (true, true) => true,
        (false, false) => false,
        // It may be a row of text in the first table.
        _ if has_same_width && !is_strict => false,
        (true, false) if has_same_width => typed_columns.any(|column| !is_typed_in(above, column)),
        _ => typed_columns.next().is_some(),
    }
}

/// The first line of the table, if the first row has text in at most its first cell and most rows are wider.
pub(super) fn line_below_title(rows: &[Candidate]) -> Option<u64> {
    let is_narrow = |row: &&Candidate| row.cells.iter().skip(1).all(|cell| cell.trim().is_empty());
    let (titles, table) = rows.split_at(rows.iter().take_while(is_narrow).count());
    let wide = table.iter().filter(|row| !is_narrow(row)).count();
    let is_mostly_wide = wide >= 2 && 2 * wide >= rows.len();
    table.first().filter(|_| !titles.is_empty() && is_mostly_wide).map(|row| row.line)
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

pub(super) fn is_typed(cell: &str) -> bool {
    kind(cell).is_some()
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
pub(super) fn starts_with_data(rows: &[Candidate], is_strict: bool) -> bool {
    let Some((first, below)) = rows.split_first() else { return false };
    let integers: Vec<_> = first.cells.iter().skip(1).filter_map(|cell| cell.trim().parse::<u32>().ok()).collect();
    let count_start = if integers.first() == Some(&0) { 0 } else { 1 };
    let is_count = integers.len() > 1 && integers.iter().zip(count_start..).all(|(found, next)| *found == next);
    first.cells.iter().enumerate().any(|(column, cell)| {
        let Some(own) = kind(cell).filter(|_| column == 0 || !is_count) else { return false };
        let is_unlikely_name = is_number(cell) && (column == 0 || cell.contains('.'));
        let starts_only_row = below.is_empty() && column == 0 && own != Kind::Year;
        let is_alike = |other: Option<Kind>| other == Some(own) || (own == Kind::Number && other == Some(Kind::Year));
        (is_strict && is_unlikely_name) || starts_only_row || is_mostly(below, column, |cell| is_alike(kind(cell)))
    })
}

/// Whether most filled cells of a column are such values.
pub(super) fn is_mostly(rows: &[Candidate], column: usize, is_value: impl Fn(&str) -> bool) -> bool {
    let filled = rows.iter().filter_map(|row| row.cells.get(column)).filter(|cell| !cell.trim().is_empty());
    2 * filled.clone().filter(|cell| is_value(cell)).count() > filled.count()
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
