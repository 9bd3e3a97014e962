//! Chooses the delimiter of a file whose column names are not known in advance, for `header/search.rs`.
//!
//! Each delimiter gives one *reading* of the first rows, and the best reading wins. That can be wrong, because values
//! often contain lists such as `Action|Crime|Drama`: split at `|`, such a file looks like a *title* row above a wider
//! table. If a second reading is plausible too, the choice carries a *doubt*, which stops a job before the first row. A
//! cell is *typed* if it is a number, a date or another kind of value that a column name rarely is.

use std::cmp::{Ordering, Reverse};

use super::{
    columns,
    infer::{self, Candidate, Kind, is_mostly, is_typed},
};

/// In the order of preference.
pub(super) const DELIMITERS: [u8; 4] = [b',', b'\t', b';', b'|'];
/// Writers of CSV do not quote a value for containing these.
const LIST_SEPARATORS: [u8; 2] = [b';', b'|'];
const APPLIES_TO_ALL: &str = "That applies to every file of the source, so load files with other delimiters separately";

/// The first rows of a file as one delimiter splits them.
#[derive(Clone, Copy)]
pub(super) struct Reading<'a> {
    pub(super) delimiter: u8,
    /// The rows above the header.
    titles: &'a [Candidate],
    /// The header, if the file has one, and the rows below.
    table: &'a [Candidate],
    /// The table without its header.
    body: &'a [Candidate],
    pub(super) width: usize,
    /// The job has already read records with these columns, so this reading wins over a better one.
    pub(super) is_known: bool,
}

pub(super) struct Choice {
    pub(super) delimiter: u8,
    pub(super) width: usize,
    pub(super) is_known: bool,
    /// Why a job must not begin to read the file with this delimiter. A job that has begun may continue.
    pub(super) doubt: Option<String>,
}

/// Chooses for a file with a header. `None` if two delimiters fit equally well and no reading is known. Nothing then
/// shows which of them is right, so the caller fails and asks for `delimiter`, even in a job that has begun.
pub(super) fn choose(readings: &[Reading<'_>]) -> Option<Choice> {
    let best = first_best(readings.iter(), Reading::rank)?;
    let rival = best.others(readings).find(|other| best.is_rivalled_by(other));
    let doubt = rival.map(|rival| {
        let one_column = if rival.width == 1 { ", or for a single column to one that the file lacks" } else { "" };
        format!(
            "two delimiters give different headers: {} and {}; set delimiter to the one that separates the \
             columns{one_column}. {APPLIES_TO_ALL}",
            best.describe_header(),
            rival.describe_header()
        )
    });
    let doubt = doubt.or_else(|| best.others(readings).find_map(|other| best.title_doubt(other)));
    if let Some(known) = first_best(readings.iter().filter(|reading| reading.is_known), Reading::rank) {
        return Some(known.chosen(doubt));
    }
    if best.rank().is_some() && best.others(readings).any(|other| other.rank() == best.rank()) {
        return None;
    }
    // With a rival, only a job that has begun uses the choice. It has no known reading if it has not stored its
    // columns, as in a directory. If it began before a ragged row was appended, it read the table that starts higher.
    let starts_higher = |rival: &Reading<'_>| rival.header_line() < best.header_line() && rival.is_table();
    let earlier = rival.filter(|rival| starts_higher(rival) && rival.includes_header_of(best));
    Some(earlier.filter(|_| !best.has_clear_header()).unwrap_or(best).chosen(doubt))
}

/// Chooses for a file without a header, whose columns have this many names.
pub(super) fn choose_without_header(readings: &[Reading<'_>], names: usize) -> Option<Choice> {
    let rank = |reading: &Reading<'_>| (reading.width == names, reading.width > 1, reading.full_rows());
    let best = first_best(readings.iter().filter(|reading| reading.width > 0), rank).or(readings.first())?;
    let is_rival =
        |other: &&Reading<'_>| (other.width == names) == (best.width == names) && best.may_split_values_of(other);
    let doubt = best.others(readings).find(is_rival).map(|rival| {
        format!(
            "two delimiters fit the rows: '{}' gives {} columns and '{}' gives {}; set delimiter to the one that \
             separates the columns",
            best.delimiter.escape_ascii(),
            best.width,
            rival.delimiter.escape_ascii(),
            rival.width
        )
    });
    let known = first_best(readings.iter().filter(|reading| reading.is_known), rank);
    Some(known.unwrap_or(best).chosen(doubt))
}

/// Of equally good readings, the first has the preferred delimiter.
fn first_best<'r, 'a, K: Ord>(
    readings: impl DoubleEndedIterator<Item = &'r Reading<'a>>,
    rank: impl Fn(&Reading<'a>) -> K,
) -> Option<&'r Reading<'a>> {
    readings.rev().max_by_key(|reading| rank(reading))
}

impl<'a> Reading<'a> {
    pub(super) fn with_header(delimiter: u8, rows: &'a [Candidate]) -> Self {
        let (titles, table) = rows.split_at(infer::header_index(rows));
        let width = table.first().map_or(0, |header| header.cells.len());
        Self { delimiter, titles, table, body: table.get(1..).unwrap_or_default(), width, is_known: false }
    }

    pub(super) fn without_header(delimiter: u8, rows: &'a [Candidate]) -> Self {
        Self { delimiter, titles: &[], table: rows, body: rows, width: infer::usual_width(rows), is_known: false }
    }

    pub(super) fn header(&self) -> Option<&'a Candidate> {
        self.table.first()
    }

    fn header_line(&self) -> Option<u64> {
        self.header().map(|header| header.line)
    }

    fn chosen(&self, doubt: Option<String>) -> Choice {
        Choice { delimiter: self.delimiter, width: self.width, is_known: self.is_known, doubt }
    }

    fn others<'r>(&self, readings: &'r [Self]) -> impl Iterator<Item = &'r Self> {
        readings.iter().filter(|other| other.delimiter != self.delimiter && other.width > 0)
    }

    fn describe_header(&self) -> String {
        let names = columns::list(self.header().iter().flat_map(|header| &header.cells));
        format!("'{}' gives {names} in line {}", self.delimiter.escape_ascii(), self.header_line().unwrap_or(1))
    }

    /// Greater is better: more titles plus full rows, then fewer titles, then more columns. `None` for one column.
    fn rank(&self) -> Option<(usize, Reverse<usize>, usize)> {
        let titles = self.titles.len();
        (self.width > 1).then(|| (titles + self.full_rows(), Reverse(titles), self.width))
    }

    /// The number of rows that have one cell for each column.
    fn full_rows(&self) -> usize {
        self.table.iter().filter(|row| row.cells.len() == self.width).count()
    }

    fn is_table(&self) -> bool {
        self.width > 1 && 2 * self.full_rows() > self.table.len()
    }

    /// The other reading's header, as this delimiter splits it.
    fn row_at_header_of(&self, other: &Self) -> Option<&'a Candidate> {
        self.table.iter().find(|row| Some(row.line) == other.header_line())
    }

    /// Whether the other reading's header is a full row of this table.
    fn includes_header_of(&self, other: &Self) -> bool {
        self.row_at_header_of(other).is_some_and(|row| row.cells.len() == self.width)
    }

    /// Whether the file may as well have the other reading's header.
    fn is_rivalled_by(&self, other: &Self) -> bool {
        // Text after a closing quote shows that the other delimiter is wrong.
        if [other.header(), other.row_at_header_of(self)].into_iter().flatten().any(|row| row.is_misquoted) {
            return false;
        }
        match self.header_line().cmp(&other.header_line()) {
            Ordering::Equal => self.may_split_values_of(other),
            Ordering::Greater => self.may_be_data_of(other),
            // This header may be a title above the other, unless the other is a row of values in this table.
            Ordering::Less => {
                let has_values = |row: &Candidate| row.cells.iter().any(|cell| is_typed(cell));
                let is_data = self.includes_header_of(other) && self.row_at_header_of(other).is_some_and(has_values);
                other.is_table() && other.has_clear_header() && !is_data
            }
        }
    }

    /// Whether this header may be a data row of `upper`, whose header this reading takes for a title. In a file with
    /// the lines `id,genre` and `1,Action|Crime|Drama`, `|` gives such a reading.
    fn may_be_data_of(&self, upper: &Self) -> bool {
        if upper.is_table() {
            let is_convincing = self.delimiter == b'\t' || self.has_clear_header();
            return upper.includes_header_of(self) || !is_convincing;
        }
        // The file may have a single column of lists, or mostly ragged rows.
        let title = self.titles.iter().find(|title| Some(title.line) == upper.header_line());
        let may_be_list = LIST_SEPARATORS.contains(&self.delimiter) || self.has_name_in_its_column();
        may_be_list && title.is_some_and(|title| title.cells.len() == 1) && !self.has_clear_header()
    }

    /// Whether a column's name is also one of its values, other than in a repeated header.
    fn has_name_in_its_column(&self) -> bool {
        let Some(header) = self.header() else { return false };
        let has_name =
            |row: &Candidate| header.cells.iter().zip(&row.cells).any(|(name, cell)| !name.is_empty() && name == cell);
        self.body.iter().any(|row| row.cells != header.cells && has_name(row))
    }

    /// The doubt if this header may be a title that contains this delimiter, such as `Sales, March` above `id;price`
    /// and `1;2,50`. The second row is then the real header: only the other delimiter splits it, and into names.
    fn title_doubt(&self, other: &Self) -> Option<String> {
        let [first, second, _, ..] = self.table else { return None };
        let start = other.table.iter().position(|row| row.line == second.line)?;
        let (header, body) = other.table.get(start..)?.split_first()?;
        let splits_only_first = first.cells.len() > 1 && second.cells.len() <= 1;
        let is_header = header.filled() > 1 && !header.cells.iter().any(|cell| is_typed(cell));
        let is_table = body.iter().all(|row| row.cells.len() == header.cells.len() && !row.is_misquoted);
        if !(splits_only_first && is_header && is_table) {
            return None;
        }
        Some(format!(
            "two delimiters give different headers: {} and '{}' gives {} in line {}; set delimiter to the one that \
             separates the columns, and for the second also skip_lines({}). {APPLIES_TO_ALL}",
            self.describe_header(),
            other.delimiter.escape_ascii(),
            columns::list(header.cells.iter()),
            header.line,
            header.line - 1
        ))
    }

    /// Whether this delimiter may be part of the values of another table that starts in the same line. A tab never is.
    fn may_split_values_of(&self, other: &Self) -> bool {
        let is_regular_table = other.width > 1 && 4 * other.full_rows() >= 3 * other.table.len();
        if self.delimiter == b'\t' || !is_regular_table {
            return false;
        }
        // A typed column confirms this delimiter, unless it comes from splitting numbers such as `1,5`.
        if self.has_column_of(is_typed) {
            let has_decimal_comma = |cell: &str| cell.contains(',') && infer::kind(cell) == Some(Kind::Number);
            return self.delimiter == b',' && other.has_column_of(has_decimal_comma);
        }
        LIST_SEPARATORS.contains(&self.delimiter) || other.has_column_of(is_typed)
    }

    /// Whether the row below the titles is evidently a header, rather than the first of many lists.
    fn has_clear_header(&self) -> bool {
        let (Some(title), Some(header)) = (self.titles.last(), self.header()) else { return false };
        // A spreadsheet pads its titles with empty cells.
        if self.titles.iter().all(|title| title.cells.len() == self.width) {
            return true;
        }
        let names = || header.cells.iter().enumerate().filter(|(_, name)| !name.is_empty());
        // The items of a list recur in other rows.
        if names().any(|(_, name)| self.body.iter().any(|row| row.cells.contains(name))) {
            return false;
        }
        let is_above_values = names().any(|(column, name)| {
            is_mostly(self.body, column, |cell| infer::kind(cell).is_some_and(|kind| Some(kind) != infer::kind(name)))
        });
        let has_only_words = names().all(|(_, name)| !name.contains(|c: char| c.is_ascii_digit() || c == '@'));
        let follows_blank_line = title.is_apart_from(header);
        is_above_values || (follows_blank_line && has_only_words && self.full_rows() == self.table.len())
    }

    fn has_column_of(&self, is_value: fn(&str) -> bool) -> bool {
        (0..self.width).any(|column| is_mostly(self.body, column, is_value))
    }
}
