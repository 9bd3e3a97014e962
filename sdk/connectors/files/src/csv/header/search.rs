//! The three ways to find the columns: by the expected names, by inference, and for a file without a header.
//!
//! Each returns `None` if the file has no header or rows yet. `sample(delimiter, trim)` parses the first rows.
//! `check_title` rejects a first row that looks like a title, and `check_table` a header that is evidently data or a
//! preamble. `accept` binds a row's names to the row type. A *doubt* is a reason why a job must not begin the file with
//! this delimiter, although one that has begun may continue. Columns are *known* if the job has read them before.

use ratified_runtime::author::escaped;

use super::{
    Header, Search, mismatch,
    sample::{SAMPLE_ROWS, Sample},
};
use crate::{
    FileSourceError,
    bytes::letter_context::columns_checksum,
    csv::{
        columns::{self, Mismatch},
        delimiter::{self, Choice, DELIMITERS, Reading},
        infer::{self, Candidate},
    },
};

impl Search<'_> {
    /// Takes the row that has the expected names, or else the first row.
    pub(super) fn by_names(&mut self, configured: Option<u8>) -> Result<Option<Header>, FileSourceError> {
        let delimiter = configured.unwrap_or(b',');
        let sample = self.sample(delimiter, false)?;
        if let Some(row) = sample.header() {
            return self.accept(row, delimiter, self.is_padded(row), None);
        }
        // In `"id", "name"`, the second quote opens a field only when padding is skipped.
        if self.settings.trim.is_none()
            && self.expected.count() > 0
            && let Some(row) = self.sample(delimiter, true)?.header()
        {
            return self.accept(row, delimiter, true, None);
        }
        let first = sample.first();
        let has_expected_name = first.is_some_and(|row| self.expected.matches(&row.cells) > 0);
        if configured.is_none()
            && !has_expected_name
            && let Some(header) = self.with_other_delimiter(first.map_or(1, |row| row.cells.len()))?
        {
            return Ok(Some(header));
        }
        let Some(first) = first else { return sample.error.map_or_else(|| self.empty_file(), Err) };
        if !has_expected_name {
            // The header of a growing file may not be written yet.
            let only_titles = sample.rows.len() < SAMPLE_ROWS && sample.rows.iter().all(|row| row.filled() == 1);
            if self.input.options.follow && self.expected.count() > 1 && only_titles {
                return Ok(None);
            }
            self.check_title(&sample.rows)?;
        }
        if self.expected.count() == 0 {
            self.check_table(first.line, delimiter)?;
        }
        self.accept(first, delimiter, self.is_padded(first), None)
    }

    /// Accepts another delimiter that reveals the expected names. One that only gives more columns is an error, and so
    /// is a semicolon, because the numbers of such a file may have a decimal comma.
    fn with_other_delimiter(&mut self, comma_columns: usize) -> Result<Option<Header>, FileSourceError> {
        self.input.seek(&self.start)?;
        let is_present = |byte: &u8| *byte != b',' && self.input.ahead().contains(byte);
        let present: Vec<_> = DELIMITERS.into_iter().filter(is_present).collect();
        for delimiter in present {
            let sample = self.sample(delimiter, false)?;
            let row = match (sample.header(), sample.first()) {
                (Some(row), _) if delimiter != b';' => return self.accept(row, delimiter, self.is_padded(row), None),
                (Some(row), _) => row,
                (None, Some(row)) if row.cells.len() > comma_columns => row,
                (None, _) => continue,
            };
            return Err(self.delimiter_error(row.line, delimiter));
        }
        Ok(None)
    }

    fn delimiter_error(&self, line: u64, delimiter: u8) -> FileSourceError {
        let shown = delimiter.escape_ascii();
        let numbers = if delimiter == b';' { ", and decimal_comma(true) if 1,5 means 1.5" } else { "" };
        let why = format!("its columns appear to be separated by '{shown}'; set delimiter(b'{shown}'){numbers}");
        self.error(line, &why)
    }

    /// Whether the header has a space after every delimiter that the expected names lack.
    fn is_padded(&self, row: &Candidate) -> bool {
        let rest = row.cells.get(1..).unwrap_or_default();
        self.expected.matches(rest) > 0
            && rest.iter().all(|cell| cell.starts_with(' ') && !self.expected.contains(cell))
    }

    /// An empty file lacks the required columns, unless it may still grow.
    fn empty_file(&self) -> Result<Option<Header>, FileSourceError> {
        let options = self.input.options;
        match self.settings.required.first().filter(|_| !options.follow && !options.require_line_end) {
            Some(column) => Err(mismatch(self.input.path(), 1, [].iter(), Mismatch::Missing(column.clone()))),
            None => Ok(None),
        }
    }

    /// Finds the delimiter and the header from the shape of the first rows.
    pub(super) fn by_inference(&mut self, configured: Option<u8>) -> Result<Option<Header>, FileSourceError> {
        if self.input.ahead().trim_ascii_start().starts_with(b"{\"") && configured.is_none() {
            return Err(self.error(1, "it is JSON; select the CSV files with a glob such as '*.csv'"));
        }
        let mut samples = Vec::new();
        for delimiter in candidates(configured) {
            samples.push((delimiter, self.sample(delimiter, true)?));
        }
        let Choice { delimiter, is_known, doubt, .. } = self.choose(&samples)?;
        let trimmed = self.sample(delimiter, true)?;
        let index = infer::header_index(&trimmed.rows);
        let untrimmed = self.sample(delimiter, false)?;
        let later_names = untrimmed.rows.get(index).and_then(|row| row.cells.get(1..)).unwrap_or_default();
        let trim = !later_names.is_empty() && later_names.iter().all(|name| name.starts_with(' '));
        let Sample { rows, error, .. } = if trim { trimmed } else { untrimmed };
        // A malformed title is harmless.
        if let Some(error) = error
            && index == 0
        {
            return Err(error);
        }
        let Some((titles, table @ [row, ..])) = rows.split_at_checked(index) else { return Ok(None) };
        self.check_title(table)?;
        // A single column may be a title above a table with another delimiter.
        if row.cells.len() == 1 && !is_known {
            for (_, other) in samples.iter().filter(|(other, _)| *other != delimiter) {
                self.check_title(&other.rows)?;
            }
        }
        let line = row.line;
        if row.cells.iter().any(|name| name.contains([char::REPLACEMENT_CHARACTER, '\0'])) {
            return Err(self.error(line, "it is not UTF-8 text; set encoding, or convert the file to UTF-8"));
        }
        match (self.check_table(line, delimiter), &doubt) {
            // The remedies of that check assume that the delimiter is right.
            (Err(FileSourceError::Header { .. }), Some(why)) => return Err(self.error(line, why)),
            (checked, _) => checked?,
        }
        let path = escaped(self.input.path().display());
        if doubt.is_none() && titles.iter().any(|title| title.filled() > 0) {
            tracing::warn!(%path, header_line = line, "skipping title rows; set skip_lines to override this");
        }
        let cells = infer::distinct_names(&row.cells);
        if let Some((column, name)) = row.cells.iter().zip(&cells).find(|(cell, name)| cell != name) {
            tracing::warn!(%path, ?column, ?name, "numbering columns whose name is empty or repeated");
        }
        self.accept(&Candidate { cells, ..*row }, delimiter, trim, doubt)
    }

    fn choose(&mut self, samples: &[(u8, Sample)]) -> Result<Choice, FileSourceError> {
        let mut readings: Vec<_> =
            samples.iter().map(|(delimiter, sample)| Reading::with_header(*delimiter, &sample.rows)).collect();
        if self.input.options.known_columns.is_some() {
            for reading in &mut readings {
                let Some(header) = reading.header() else { continue };
                let untrimmed = self.sample(reading.delimiter, false)?;
                let mut spellings = untrimmed.rows.iter().filter(|row| row.line == header.line).chain([header]);
                reading.is_known =
                    spellings.any(|row| self.is_known(&infer::distinct_names(&row.cells), reading.delimiter));
            }
        }
        delimiter::choose(&readings).ok_or_else(|| {
            let line = samples.iter().find_map(|(_, sample)| sample.rows.first()).map_or(1, |row| row.line);
            self.error(line, "two delimiters fit the file equally well; set delimiter")
        })
    }

    fn is_known(&self, columns: &[String], delimiter: u8) -> bool {
        self.input.options.known_columns == Some(columns_checksum(columns, delimiter))
    }

    /// Binds the declared names to the columns of the first rows.
    pub(super) fn without_header(&mut self, configured: Option<u8>) -> Result<Option<Header>, FileSourceError> {
        let added = self.settings.path_columns.of(self.input.facts());
        let is_in_file = |field: &&String| !added.iter().any(|column| self.expected.is_same(field, &column.name));
        let mut names = self.settings.column_names.clone();
        if names.is_empty() {
            names.extend(self.shape.fields().iter().filter(is_in_file).cloned());
        }
        let mut samples = Vec::new();
        for delimiter in candidates(configured) {
            samples.push((delimiter, self.rows(delimiter, SAMPLE_ROWS)?));
        }
        let mut readings: Vec<_> =
            samples.iter().map(|(delimiter, rows)| Reading::without_header(*delimiter, rows)).collect();
        for reading in &mut readings {
            reading.is_known = names.is_empty() && self.is_known(&numbered_names(reading.width), reading.delimiter);
        }
        let choice = delimiter::choose_without_header(&readings, names.len());
        let Some(Choice { delimiter, width, doubt, .. }) = choice else { return Ok(None) };
        self.input.seek(&self.start)?;
        let line = self.start.lines + 1;
        if width == 0 && (self.input.options.follow || self.input.ahead().trim_ascii().is_empty()) {
            return Ok(None);
        }
        if delimiter == b';' && configured.is_none() && !self.settings.infer_header {
            return Err(self.delimiter_error(line, delimiter));
        }
        if names.is_empty() {
            names = numbered_names(width);
        } else if width != names.len() && width > 0 {
            let count = names.len();
            let listed = columns::list(names.iter());
            let why = format!(
                "the rows have {width} columns, but there are {count} names ({listed}); set column_names or delimiter"
            );
            return Err(self.error(line, &why));
        }
        if self.rows(delimiter, 1)?.first().is_some_and(|row| row.cells == names) {
            return Err(self.error(line, "it is a header, but none is expected; set skip_lines(1)"));
        }
        let row = Candidate { line, end: self.start, cells: names, is_misquoted: false };
        self.accept(&row, delimiter, false, doubt)
    }
}

fn candidates(configured: Option<u8>) -> Vec<u8> {
    configured.map_or(DELIMITERS.to_vec(), |configured| vec![configured])
}

fn numbered_names(width: usize) -> Vec<String> {
    (1..=width).map(|number| format!("column_{number}")).collect()
}
