//! Chooses the delimiter of a file whose column names are not known in advance, and finds a second one that fits too.
//!
//! Values often contain lists, such as `Action|Crime|Drama`. Split at `|`, such a file looks like a title above a wider
//! table.

use std::cmp::{Ordering, Reverse};

use super::{
    columns,
    infer::{self, Candidate, Kind},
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

/// Chooses for a file with a header. `None` if two delimiters fit equally well.
pub(super) fn choose(readings: &[Reading<'_>]) -> Option<Choice> {
    let best = first_best(readings.iter(), Reading::rank)?;
    let rival = best.others(readings).find(|other| best.is_contested_by(other));
    let doubt = rival.map(|rival| {
        let one_column = if rival.width == 1 { ", or for a single column to one that the file lacks" } else { "" };
        format!(
            "two delimiters give different headers: {} and {}; set delimiter to the one that separates the \
             columns{one_column}. {APPLIES_TO_ALL}",
            best.describe_header(),
            rival.describe_header()
        )
    });
    let doubt = doubt.or_else(|| best.others(readings).find_map(|other| best.may_be_title_of(other)));
    if let Some(known) = first_best(readings.iter().filter(|reading| reading.is_known), Reading::rank) {
        return Some(known.chosen(doubt));
    }
    if best.rank().is_some() && best.others(readings).any(|other| other.rank() == best.rank()) {
        return None;
    }
    // A job that began before a ragged row was appended has read the table that starts higher.
    let earlier = rival.filter(|rival| {
        rival.line() < best.line() && rival.is_table() && rival.fits_header_of(best) && !best.has_evident_header()
    });
    Some(earlier.unwrap_or(best).chosen(doubt))
}

/// Chooses for a file without a header, whose columns have this many names.
pub(super) fn choose_without_header(readings: &[Reading<'_>], names: usize) -> Option<Choice> {
    let rank = |reading: &Reading<'_>| (reading.width == names, reading.width > 1, reading.fitting());
    let best = first_best(readings.iter().filter(|reading| reading.width > 0), rank).or(readings.first())?;
    let is_rival =
        |other: &&Reading<'_>| (other.width == names) == (best.width == names) && best.may_split_values_of(other, 0);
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
        Self { delimiter, titles, table, width, is_known: false }
    }

    pub(super) fn without_header(delimiter: u8, rows: &'a [Candidate]) -> Self {
        Self { delimiter, titles: &[], table: rows, width: infer::usual_width(rows), is_known: false }
    }

    pub(super) fn header(&self) -> Option<&'a Candidate> {
        self.table.first()
    }

    fn line(&self) -> Option<u64> {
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
        format!("'{}' gives {names} in line {}", self.delimiter.escape_ascii(), self.line().unwrap_or(1))
    }

    /// Greater is better: more rows that fit, then fewer titles, then more columns. `None` for a single column.
    fn rank(&self) -> Option<(usize, Reverse<usize>, usize)> {
        let titles = self.titles.len();
        (self.width > 1).then(|| (titles + self.fitting(), Reverse(titles), self.width))
    }

    fn fitting(&self) -> usize {
        self.table.iter().filter(|row| row.cells.len() == self.width).count()
    }

    fn is_table(&self) -> bool {
        self.width > 1 && 2 * self.fitting() > self.table.len()
    }

    /// The other reading's header, as this delimiter splits it.
    fn header_of(&self, other: &Self) -> Option<&'a Candidate> {
        self.table.iter().find(|row| Some(row.line) == other.line())
    }

    fn fits_header_of(&self, other: &Self) -> bool {
        self.header_of(other).is_some_and(|row| row.cells.len() == self.width)
    }

    /// Whether the file may as well have the other reading's header.
    fn is_contested_by(&self, other: &Self) -> bool {
        let is_misquoted = |row: Option<&Candidate>| row.is_some_and(|row| row.is_misquoted);
        if is_misquoted(other.header()) || is_misquoted(other.header_of(self)) {
            return false;
        }
        match self.line().cmp(&other.line()) {
            Ordering::Equal => self.may_split_values_of(other, 1),
            Ordering::Greater => self.may_be_data_of(other),
            Ordering::Less => {
                let cells = self.header_of(other).map(|row| row.cells.as_slice()).unwrap_or_default();
                let is_data = self.fits_header_of(other) && cells.iter().any(|cell| infer::kind(cell).is_some());
                other.is_table() && other.has_evident_header() && !is_data
            }
        }
    }

    /// Whether this header may be a row of the table whose header it takes for a title.
    fn may_be_data_of(&self, upper: &Self) -> bool {
        if upper.is_table() {
            return upper.fits_header_of(self) || !(self.delimiter == b'\t' || self.has_evident_header());
        }
        // The file may have a single column, or mostly ragged rows.
        let title = self.titles.iter().find(|title| Some(title.line) == upper.line());
        let may_be_list = LIST_SEPARATORS.contains(&self.delimiter) || self.has_name_in_its_column();
        may_be_list && title.is_some_and(|title| title.cells.len() == 1) && !self.has_evident_header()
    }

    /// Whether a column's name is also one of its values, other than in a repeated header.
    fn has_name_in_its_column(&self) -> bool {
        let Some((header, body)) = self.table.split_first() else { return false };
        let has_name =
            |row: &Candidate| header.cells.iter().zip(&row.cells).any(|(name, cell)| !name.is_empty() && name == cell);
        body.iter().any(|row| row.cells != header.cells && has_name(row))
    }

    /// Why this header may be a title that contains this delimiter, above a table with the other one. That table's
    /// header then lacks this delimiter, although its values have it.
    fn may_be_title_of(&self, other: &Self) -> Option<String> {
        let [title, short, _, ..] = self.table else { return None };
        let start = other.table.iter().position(|row| row.line == short.line)?;
        let (header, body) = other.table.get(start..)?.split_first()?;
        let is_header = header.filled() > 1 && header.cells.iter().all(|cell| infer::kind(cell).is_none());
        let is_table = body.iter().all(|row| row.cells.len() == header.cells.len() && !row.is_misquoted);
        if short.cells.len() > 1 || title.cells.len() < 2 || !is_header || !is_table {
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

    /// Whether this delimiter may be part of the values of another table that starts in the same line.
    fn may_split_values_of(&self, other: &Self, header_rows: usize) -> bool {
        if self.delimiter == b'\t' || other.width < 2 || 4 * other.fitting() < 3 * other.table.len() {
            return false;
        }
        let has_column = |reading: &Self, is_value: fn(&str) -> bool| {
            (0..reading.width).any(|column| reading.is_mostly(header_rows, column, is_value))
        };
        let is_typed = |cell: &str| infer::kind(cell).is_some();
        let has_decimal_comma = |cell: &str| cell.contains(',') && infer::kind(cell) == Some(Kind::Number);
        if has_column(self, is_typed) {
            return self.delimiter == b',' && has_column(other, has_decimal_comma);
        }
        LIST_SEPARATORS.contains(&self.delimiter) || has_column(other, is_typed)
    }

    /// Whether the row below the titles is unlike the rows of a list.
    fn has_evident_header(&self) -> bool {
        let (Some(title), Some((header, body))) = (self.titles.last(), self.table.split_first()) else { return false };
        // A spreadsheet pads its titles with empty cells.
        if self.titles.iter().all(|title| title.cells.len() == self.width) {
            return true;
        }
        let names = || header.cells.iter().enumerate().filter(|(_, name)| !name.is_empty());
        if names().any(|(_, name)| body.iter().any(|row| row.cells.contains(name))) {
            return false;
        }
        let is_above_values = names().any(|(column, name)| {
            self.is_mostly(1, column, |cell| infer::kind(cell).is_some_and(|kind| Some(kind) != infer::kind(name)))
        });
        let has_only_words = names().all(|(_, name)| !name.contains(|c: char| c.is_ascii_digit() || c == '@'));
        is_above_values || (title.is_apart_from(header) && has_only_words && self.fitting() == self.table.len())
    }

    /// Whether most filled cells of a column, below the first `header_rows`, are such values.
    fn is_mostly(&self, header_rows: usize, column: usize, is_value: impl Fn(&str) -> bool) -> bool {
        let cells = self.table.iter().skip(header_rows).filter_map(|row| row.cells.get(column));
        let filled = cells.filter(|cell| !cell.trim().is_empty());
        2 * filled.clone().filter(|cell| is_value(cell)).count() > filled.count()
    }
}
