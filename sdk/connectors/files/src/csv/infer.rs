//! Finds the header of a file whose column names are not known in advance.

use std::collections::BTreeSet;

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

/// The header of a table that follows the first rows and does not fit them, as in a bank statement. With `is_wary`, it
/// may have as many fields as they do.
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
        let is_apart = last.filled() == 0 || last.end.lines + 1 < header.line;
        let is_wider = above.iter().all(|row| row.filled() < header.filled());
        let is_other_table = match (is_apart, header.cells.len() != first.cells.len()) {
            (true, _) if is_wider => true,
            (true, false) => is_wary && columns().any(|column| has_values(body, column) && !has_values(above, column)),
            (false, false) if !is_wary => false,
            _ => (is_apart || is_wider) && columns().any(|column| has_values(body, column)),
        };
        is_other_table && 2 * matching(table) > table.len().max(2)
    };
    (1..rows.len()).find(is_header).and_then(|index| Some(rows.get(index)?.line))
}

/// The most common number of fields.
pub(super) fn usual_width(rows: &[Candidate]) -> usize {
    let count = |width: &usize| rows.iter().filter(|row| row.cells.len() == *width).count();
    rows.iter().rev().map(|row| row.cells.len()).max_by_key(count).unwrap_or(0)
}

/// The number of rows that are as wide as the first.
fn matching(rows: &[Candidate]) -> usize {
    rows.iter().filter(|row| rows.first().is_some_and(|first| first.cells.len() == row.cells.len())).count()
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
    Some(match cell {
        _ if cell.parse::<u16>().is_ok_and(|year| (1800..=2200).contains(&year)) => Kind::Year,
        _ if is_number(&cell.trim_matches(['$', '€', '£', '¥', '%', ' ']).replace(',', "")) => Kind::Number,
        _ if cell.starts_with(is_digit)
            && cell.split(['-', '/', '.', ':']).count() > 2
            && cell.chars().all(is_time_part) =>
        {
            Kind::DateOrTime
        }
        _ if cell.len() == 36 && uuid::Uuid::try_parse(cell).is_ok() => Kind::Uuid,
        _ if cell.split_once('@').is_some_and(|(user, host)| !user.is_empty() && host.contains('.'))
            && !cell.contains(' ') =>
        {
            Kind::Email
        }
        _ if cell.eq_ignore_ascii_case("true") || cell.eq_ignore_ascii_case("false") => Kind::Boolean,
        _ => return None,
    })
}

/// Whether the first row is data: one of its cells is the same kind of value as most of those below it. Years, dates
/// and a count from 1 are common as the names of later columns, above numbers.
///
/// With `is_wary`, a number in the first column or a fraction in any suffices.
pub(super) fn starts_with_data(rows: &[Candidate], is_wary: bool) -> bool {
    let Some((first, below)) = rows.split_first() else { return false };
    let integers: Vec<_> = first.cells.iter().skip(1).filter_map(|cell| cell.trim().parse::<u32>().ok()).collect();
    let is_count = integers.len() > 1
        && integers.iter().zip(integers.first().map_or(0, |first| (*first).min(1))..).all(|(a, b)| *a == b);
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
