//! Finds the header and the delimiter among the first rows of a file.

use std::path::Path;

use ratified_runtime::author::escaped;

use super::{
    columns::{self, Column, Expected, Mismatch},
    delimiter::{self, Choice, DELIMITERS, Reading},
    infer,
    quotes::QuoteEvidence,
    record::{Framed, Limits, Records},
    settings::Settings,
    shape::Shape,
    size::{self, MAX_COLUMNS},
    values::RowType,
};
use crate::{
    FilePosition, FileSourceError,
    bytes::{
        facts::{CsvHeader, columns_checksum},
        input::Input,
    },
};

const SAMPLE_ROWS: usize = 20;
/// A preamble is recognized within this many rows.
const PREAMBLE_ROWS: usize = 100;
const MAX_SAMPLE_BYTES: u64 = 1024 * 1024;

#[derive(Debug)]
pub(super) struct Header {
    pub(super) line: u64,
    pub(super) end: FilePosition,
    pub(super) columns: Vec<Column>,
    pub(super) row_type: RowType,
    /// The values of the last columns, which come from the path.
    pub(super) added: Vec<String>,
    /// The limit of one read.
    pub(super) max_rows: usize,
    /// Set up for the rows below.
    pub(super) records: Records,
    /// Set if the rows may be misread, as when another delimiter fits the file too.
    doubt: Option<String>,
}

impl Header {
    pub(super) fn is_settled(&self) -> bool {
        self.doubt.is_none()
    }

    /// Stops before the first row of an ambiguous file. A job that resumes below that row continues.
    pub(super) fn settle(&mut self, input: &Input) -> Result<(), FileSourceError> {
        let Some(why) = &self.doubt else { return Ok(()) };
        if input.position().lines <= self.end.lines {
            return Err(unusable(input.path(), self.line, why));
        }
        let path = input.path().display();
        tracing::warn!(path = %escaped(&path), header_line = self.line, "continuing a file that is partly read, although {}", escaped(why));
        self.doubt = None;
        Ok(())
    }
}

/// A non-blank row that may be the header.
pub(super) struct Candidate {
    pub(super) line: u64,
    pub(super) end: FilePosition,
    pub(super) cells: Vec<String>,
    /// Text follows a closing quote.
    pub(super) is_misquoted: bool,
}

impl Candidate {
    fn of(records: &Records, framed: &Framed, end: FilePosition) -> Self {
        // One more cell shows that the row is too wide.
        let cells = records.fields.iter().take(MAX_COLUMNS + 1);
        Self {
            line: framed.line,
            end,
            is_misquoted: framed.misquoted.is_some(),
            cells: cells.map(|cell| String::from_utf8_lossy(cell).into_owned()).collect(),
        }
    }

    pub(super) fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.trim().is_empty()).count()
    }
}

fn is_full(rows: &[Candidate], limit: usize) -> bool {
    rows.len() >= limit || size::is_sample_full(rows.iter().map(|row| row.cells.len()))
}

/// The first rows as one delimiter splits them.
#[derive(Default)]
struct Sample {
    rows: Vec<Candidate>,
    /// Whether the last row is certainly the header.
    is_match: bool,
    /// Why the first row cannot be split.
    error: Option<FileSourceError>,
}

struct Search<'a> {
    input: &'a mut Input,
    start: FilePosition,
    settings: &'a Settings,
    expected: Expected<'a>,
    shape: &'a Shape,
}

/// Reads from the start of the file to the end of the header. `None` if there is no header yet.
pub(super) fn read(input: &mut Input, settings: &Settings, shape: &Shape) -> Result<Option<Header>, FileSourceError> {
    input.seek(&FilePosition::default())?;
    // The content of a dead letter comes with its header.
    if let Some(header) = input.facts().header.clone() {
        let start = input.position();
        let row = Candidate { line: 0, end: start, cells: header.columns.clone(), is_misquoted: false };
        let mut search = Search { input, start, settings, expected: Expected::new(settings, shape), shape };
        return search.accept(&row, header.delimiter, header.trim);
    }
    for _ in 0..settings.skip_lines.unwrap_or(0) {
        if input.take_line(0)?.is_none() {
            let why = "the file has fewer lines than skip_lines";
            return if input.tail.follow {
                Ok(None)
            } else {
                Err(unusable(input.path(), input.position().lines + 1, why))
            };
        }
    }
    let delimiter = settings.delimiter.or(declared_delimiter(input)?);
    let start = input.position();
    Search { input, start, settings, expected: Expected::new(settings, shape), shape }.run(delimiter)
}

/// Consumes Excel's `sep=;` line.
fn declared_delimiter(input: &mut Input) -> Result<Option<u8>, FileSourceError> {
    let [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n', ..] = *input.ahead() else { return Ok(None) };
    input.take_line(0)?;
    Ok(Some(delimiter))
}

impl Search<'_> {
    fn run(&mut self, configured: Option<u8>) -> Result<Option<Header>, FileSourceError> {
        if self.settings.has_header == Some(false) {
            return self.without_header(configured);
        }
        if self.settings.infer_header && self.expected.count() == 0 {
            return self.infer(configured);
        }
        let delimiter = configured.unwrap_or(b',');
        let sample = self.sample(delimiter, false)?;
        if let Some(row) = sample.rows.last().filter(|_| sample.is_match) {
            return self.accept(row, delimiter, self.is_padded(row));
        }
        if self.settings.trim.is_none() && self.expected.count() > 0 {
            // In `"id", "name"`, the second quote opens a field only when padding is skipped.
            let trimmed = self.sample(delimiter, true)?;
            if let Some(row) = trimmed.rows.last().filter(|_| trimmed.is_match) {
                return self.accept(row, delimiter, true);
            }
        }
        let first = sample.rows.first().filter(|_| sample.error.is_none());
        let is_known = first.is_some_and(|row| self.expected.matches(&row.cells) > 0);
        if configured.is_none()
            && !is_known
            && let Some(header) = self.with_other_delimiter(first.map_or(1, |row| row.cells.len()))?
        {
            return Ok(Some(header));
        }
        let Some(first) = first else { return sample.error.map_or_else(|| self.empty_file(), Err) };
        let only_titles = sample.rows.len() < SAMPLE_ROWS && sample.rows.iter().all(|row| row.filled() == 1);
        if self.input.tail.follow && self.expected.count() > 1 && !is_known && only_titles {
            return Ok(None);
        }
        if !is_known {
            self.check_title(&sample.rows)?;
        }
        if self.expected.count() == 0 {
            self.check_table(first.line, delimiter)?;
        }
        self.accept(first, delimiter, self.is_padded(first))
    }

    /// Binds the declared names to the columns of the first rows.
    fn without_header(&mut self, configured: Option<u8>) -> Result<Option<Header>, FileSourceError> {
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
        if width == 0 && (self.input.tail.follow || self.input.ahead().trim_ascii().is_empty()) {
            return Ok(None);
        }
        if delimiter == b';' && configured.is_none() && !self.settings.infer_header {
            let why = "its columns appear to be separated by ';'; set delimiter(b';'), and decimal_comma(true) if 1,5 \
                means 1.5";
            return Err(unusable(self.input.path(), line, why));
        }
        if names.is_empty() {
            names = numbered_names(width);
        } else if width != names.len() && width > 0 {
            let count = names.len();
            let listed = columns::list(names.iter());
            let why = format!(
                "the rows have {width} columns, but there are {count} names ({listed}); set column_names or delimiter"
            );
            return Err(unusable(self.input.path(), line, &why));
        }
        if self.rows(delimiter, 1)?.first().is_some_and(|row| row.cells == names) {
            return Err(unusable(self.input.path(), line, "it is a header, but none is expected; set skip_lines(1)"));
        }
        let row = Candidate { line, end: self.start, cells: names, is_misquoted: false };
        Ok(self.accept(&row, delimiter, false)?.map(|header| Header { doubt: doubt.or(header.doubt), ..header }))
    }

    /// Whether the job has read records of this file with these columns.
    fn is_known(&self, columns: &[String], delimiter: u8) -> bool {
        self.input.tail.known_columns == Some(columns_checksum(columns, delimiter))
    }

    /// Chooses among trimmed samples, one for each delimiter.
    fn choose(&mut self, samples: &[(u8, Sample)]) -> Result<Choice, FileSourceError> {
        let mut readings: Vec<_> =
            samples.iter().map(|(delimiter, sample)| Reading::with_header(*delimiter, &sample.rows)).collect();
        if self.input.tail.known_columns.is_some() {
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
            unusable(self.input.path(), line, "two delimiters fit the file equally well; set delimiter")
        })
    }

    /// Rejects a header that is evidently data, or the start of a preamble above the real table.
    fn check_table(&mut self, line: u64, delimiter: u8) -> Result<(), FileSourceError> {
        if self.settings.skip_lines.is_some() {
            return Ok(());
        }
        let mut rows = self.rows(delimiter, PREAMBLE_ROWS)?;
        rows.retain(|row| row.line >= line);
        let why = if let Some(below) = infer::line_below_preamble(&rows, self.settings.infer_header) {
            format!(
                "it looks like a title; set skip_lines({}) if the header is in line {below}, or skip_lines(0) to use \
                 it",
                below - 1
            )
        } else if self.settings.has_header.is_none() && infer::starts_with_data(&rows, self.settings.infer_header) {
            "it looks like data; set has_header(false) or column_names if the file has no header, and otherwise \
             has_header(true)"
                .to_owned()
        } else {
            return Ok(());
        };
        Err(unusable(self.input.path(), line, &why))
    }

    /// The first rows that are well formed.
    fn rows(&mut self, delimiter: u8, limit: usize) -> Result<Vec<Candidate>, FileSourceError> {
        self.input.seek(&self.start)?;
        let mut records = Records::new(delimiter, self.settings.trim.unwrap_or(false), self.settings.limits);
        let mut rows = Vec::new();
        while !is_full(&rows, limit) && self.input.position().offset - self.start.offset < MAX_SAMPLE_BYTES {
            match records.next(self.input) {
                Ok(Some(framed)) if framed.fault.is_some() || framed.misquoted.is_some() => {}
                Ok(Some(framed)) => rows.push(Candidate::of(&records, &framed, self.input.position())),
                Err(error @ (FileSourceError::Io { .. } | FileSourceError::Changed { .. })) => return Err(error),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(rows)
    }

    fn check_title(&self, rows: &[Candidate]) -> Result<(), FileSourceError> {
        let line = infer::line_below_preamble(rows, self.settings.infer_header).or_else(|| line_below_title(rows));
        let (None, Some(first), Some(line)) = (self.settings.skip_lines, rows.first(), line) else {
            return Ok(());
        };
        let why = format!(
            "it looks like a title; set skip_lines({}) if the header is in line {line}, or skip_lines(0) to use it",
            line - 1
        );
        Err(unusable(self.input.path(), first.line, &why))
    }

    fn infer(&mut self, configured: Option<u8>) -> Result<Option<Header>, FileSourceError> {
        if self.input.ahead().trim_ascii_start().starts_with(b"{\"") && configured.is_none() {
            return Err(unusable(self.input.path(), 1, "it is JSON; select the CSV files with a glob such as '*.csv'"));
        }
        let mut samples = Vec::new();
        for delimiter in candidates(configured) {
            samples.push((delimiter, self.sample(delimiter, true)?));
        }
        let Choice { delimiter, is_known, doubt, .. } = self.choose(&samples)?;
        let best = self.sample(delimiter, true)?;
        let index = infer::header_index(&best.rows);
        let untrimmed = self.sample(delimiter, false)?;
        let later_names = untrimmed.rows.get(index).and_then(|row| row.cells.get(1..)).unwrap_or_default();
        let trim = !later_names.is_empty() && later_names.iter().all(|name| name.starts_with(' '));
        let Sample { rows, error, .. } = if trim { best } else { untrimmed };
        error.filter(|_| index == 0).map_or(Ok(()), Err)?;
        let Some((titles, table @ [row, ..])) = rows.split_at_checked(index) else { return Ok(None) };
        self.check_title(table)?;
        if row.cells.len() == 1 && !is_known {
            let mut others = samples.iter().filter(|(other, _)| *other != delimiter);
            others.try_for_each(|(_, other)| self.check_title(&other.rows))?;
        }
        let path = self.input.path();
        let line = row.line;
        if row.cells.iter().any(|name| name.contains([char::REPLACEMENT_CHARACTER, '\0'])) {
            return Err(unusable(path, line, "it is not UTF-8 text; set encoding, or convert the file to UTF-8"));
        }
        match (self.check_table(line, delimiter), &doubt) {
            // The remedies of that check assume that the delimiter is right.
            (Err(FileSourceError::Header { .. }), Some(why)) => return Err(unusable(self.input.path(), line, why)),
            (checked, _) => checked?,
        }
        let path = self.input.path();
        if doubt.is_none() && titles.iter().any(|title| title.filled() > 0) {
            tracing::warn!(path = %escaped(path.display()), header_line = line, "skipping title rows; set skip_lines to override this");
        }
        let cells = infer::distinct_names(&row.cells);
        if let Some((column, name)) = row.cells.iter().zip(&cells).find(|(cell, name)| cell != name) {
            tracing::warn!(path = %escaped(path.display()), ?column, ?name, "numbering columns whose name is empty or repeated");
        }
        Ok(self
            .accept(&Candidate { cells, ..*row }, delimiter, trim)?
            .map(|header| Header { doubt: doubt.or(header.doubt), ..header }))
    }

    fn empty_file(&self) -> Result<Option<Header>, FileSourceError> {
        let tail = self.input.tail;
        match self.settings.required.first().filter(|_| !tail.follow && !tail.require_line_end) {
            Some(column) => Err(mismatch(self.input.path(), 1, [].iter(), Mismatch::Missing(column.clone()))),
            None => Ok(None),
        }
    }

    fn with_other_delimiter(&mut self, comma_columns: usize) -> Result<Option<Header>, FileSourceError> {
        self.input.seek(&self.start)?;
        let is_present = |byte: &u8| *byte != b',' && self.input.ahead().contains(byte);
        let present: Vec<_> = DELIMITERS.into_iter().filter(is_present).collect();
        for delimiter in present {
            let sample = self.sample(delimiter, false)?;
            let wider = || sample.rows.first().filter(|row| sample.error.is_none() && row.cells.len() > comma_columns);
            let Some(row) = sample.rows.last().filter(|_| sample.is_match).or_else(wider) else { continue };
            if sample.is_match && delimiter != b';' {
                return self.accept(row, delimiter, self.is_padded(row));
            }
            let shown = delimiter.escape_ascii();
            let numbers = if delimiter == b';' { ", and decimal_comma(true) if 1,5 means 1.5" } else { "" };
            let why = format!("its columns appear to be separated by '{shown}'; set delimiter(b'{shown}'){numbers}");
            return Err(unusable(self.input.path(), row.line, &why));
        }
        Ok(None)
    }

    /// Reads until a row has the expected names. It must be wider than all rows above, which could otherwise be data.
    fn sample(&mut self, delimiter: u8, trim: bool) -> Result<Sample, FileSourceError> {
        self.input.seek(&self.start)?;
        let mut records = Records::new(delimiter, self.settings.trim.unwrap_or(trim), self.settings.limits);
        let mut sample = Sample::default();
        let limit = if self.settings.skip_lines.is_some() { 1 } else { SAMPLE_ROWS };
        while !sample.is_match && !is_full(&sample.rows, limit) {
            let framed = match records.next(self.input) {
                Ok(Some(framed)) => framed,
                Err(error @ (FileSourceError::Io { .. } | FileSourceError::Changed { .. })) => return Err(error),
                Err(error) if sample.rows.is_empty() => return Ok(Sample { error: Some(error), ..sample }),
                // A malformed data row is reported when the job reaches it.
                Ok(None) | Err(_) => break,
            };
            // Without expected names, a row of empty names may be the real header.
            if records.is_blank() && self.expected.count() > 0 {
                continue;
            }
            let row = Candidate::of(&records, &framed, self.input.position());
            if sample.rows.is_empty() {
                self.check_width(&row)?;
                let misquoted =
                    framed.misquoted.map(|_| "text follows a closing quote; check the delimiter".to_owned());
                let why = framed.fault.map(|fault| fault.to_string()).or(misquoted);
                sample.error = why.map(|why| unusable(self.input.path(), framed.line, &why));
            }
            sample.is_match = self.expected.matches(&row.cells) >= self.expected.count().clamp(1, 2)
                && sample.rows.iter().all(|above| above.filled() < row.filled());
            sample.rows.push(row);
        }
        Ok(sample)
    }

    /// Whether the header has a space after every delimiter that the expected names lack.
    fn is_padded(&self, row: &Candidate) -> bool {
        let rest = row.cells.get(1..).unwrap_or_default();
        self.expected.matches(rest) > 0
            && rest.iter().all(|cell| cell.starts_with(' ') && !self.expected.contains(cell))
    }

    fn has_plain_quotes(&self, header: &Candidate) -> Result<bool, FileSourceError> {
        // This pass waits for nothing, and takes a last line as it is.
        let mut input = self.input.reopen(self.input.tail)?;
        input.end_at(Some(input.length()));
        let mut evidence = QuoteEvidence::new(header.cells.len());
        while let Some(line) = input.take_line(self.settings.limits.bytes)? {
            match input.position() {
                at if at.offset > header.end.offset => evidence.add(&line.text),
                at if at.lines == header.line && line.text.starts_with(b"\"") => return Ok(false),
                _ => {}
            }
        }
        Ok(evidence.is_plain())
    }

    fn check_width(&self, row: &Candidate) -> Result<(), FileSourceError> {
        if row.cells.len() > MAX_COLUMNS {
            let why = format!("it has more than {MAX_COLUMNS} columns; check the line ends, or split the file");
            return Err(unusable(self.input.path(), row.line, &why));
        }
        Ok(())
    }

    fn accept(&mut self, row: &Candidate, delimiter: u8, trim: bool) -> Result<Option<Header>, FileSourceError> {
        self.check_width(row)?;
        let mut names = row.cells.clone();
        let mut added = Vec::new();
        for column in self.settings.path_columns.of(self.input.facts()) {
            match row.cells.iter().any(|own| self.expected.is_same(own, &column.name)) {
                true if column.is_partition => {}
                true => return Err(unusable(self.input.path(), row.line, &column.conflict())),
                false => {
                    names.push(column.name);
                    added.push(column.value.unwrap_or_default());
                }
            }
        }
        let columns = self.expected.bind(&names);
        let columns = columns.map_err(|found| mismatch(self.input.path(), row.line, row.cells.iter(), found))?;
        let drops_columns = matches!(self.shape, Shape::Cell) && row.cells.len() > 1;
        let doubt = drops_columns.then(|| {
            "the row type holds one value, but the file has several columns; use a struct, a tuple or a map. A tuple \
             of one value, such as (u64,), reads only the first column. An enum with fields needs #[serde(tag)]"
                .to_owned()
        });
        self.input.seek(&row.end)?;
        let trim = self.settings.trim.unwrap_or(trim);
        let plain_quotes = match &self.input.facts().header {
            Some(stored) => stored.plain_quotes,
            None => self.settings.infer_quoting && delimiter == b'\t' && self.has_plain_quotes(row)?,
        };
        self.input.set_header(CsvHeader { columns: row.cells.clone(), delimiter, trim, plain_quotes });
        let limits = Limits { quoting: self.settings.limits.quoting && !plain_quotes, ..self.settings.limits };
        let mut records = Records::new(delimiter, trim, limits);
        records.width = Some(row.cells.len());
        let row_type = RowType::new(self.shape, self.settings.decimal_comma);
        let max_rows = size::max_rows(&columns, &added);
        Ok(Some(Header { line: row.line, end: row.end, columns, row_type, added, max_rows, records, doubt }))
    }
}

fn candidates(configured: Option<u8>) -> Vec<u8> {
    configured.map_or(DELIMITERS.to_vec(), |configured| vec![configured])
}

fn numbered_names(width: usize) -> Vec<String> {
    (1..=width).map(|number| format!("column_{number}")).collect()
}

/// The first line of the table, if the first row has text in at most its first cell and most rows are wider.
fn line_below_title(rows: &[Candidate]) -> Option<u64> {
    let is_narrow = |row: &&Candidate| row.cells.iter().skip(1).all(|cell| cell.trim().is_empty());
    let (titles, table) = rows.split_at(rows.iter().take_while(is_narrow).count());
    let wide = table.iter().filter(|row| !is_narrow(row)).count();
    table.first().filter(|_| !titles.is_empty() && wide >= 2 && 2 * wide >= rows.len()).map(|row| row.line)
}

fn unusable(path: &Path, line: u64, why: &str) -> FileSourceError {
    FileSourceError::Header { path: path.to_owned(), line, why: why.to_owned() }
}

pub(super) fn mismatch<'n>(
    path: &Path,
    line: u64,
    names: impl Iterator<Item = &'n String>,
    mismatch: Mismatch,
) -> FileSourceError {
    match mismatch {
        Mismatch::Missing(column) => {
            FileSourceError::Column { path: path.to_owned(), column, found: columns::list(names) }
        }
        Mismatch::Ambiguous(why) => unusable(path, line, &why),
    }
}
