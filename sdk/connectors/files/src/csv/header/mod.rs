//! Finds the header and the delimiter among the first rows of a file. *Titles* are the rows above the header. The
//! *expected* names are the row type's fields and `require_columns`. A file's `facts` have its path and known header.

mod sample;
mod search;

use std::path::Path;

use ratified_runtime::author::escaped;

use super::{
    columns::{self, Column, Expected, Mismatch},
    infer::Candidate,
    quotes::QuoteEvidence,
    record::{Limits, Records},
    settings::Settings,
    shape::Shape,
    size::{self, MAX_COLUMNS},
    values::RowType,
};
use crate::{
    FilePosition, FileSourceError,
    bytes::{
        input::{Input, MalformedHeader},
        letter_context::CsvHeader,
    },
};

#[derive(Debug)]
pub(super) struct Header {
    pub(super) line: u64,
    pub(super) end: FilePosition,
    pub(super) columns: Vec<Column>,
    pub(super) row_type: RowType,
    /// The values of the last columns, which come from the path.
    pub(super) added: Vec<String>,
    /// The most rows that one read may return.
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
        let path = escaped(input.path().display());
        let why = escaped(why);
        tracing::warn!(%path, header_line = self.line, "continuing a file that is partly read, although {why}");
        self.doubt = None;
        Ok(())
    }
}

struct Search<'a> {
    input: &'a mut Input,
    /// The position below the skipped lines.
    start: FilePosition,
    settings: &'a Settings,
    expected: Expected<'a>,
    shape: &'a Shape,
}

/// Reads from the start of the file to the end of the header. `None` if there is no header yet.
pub(super) fn read(input: &mut Input, settings: &Settings, shape: &Shape) -> Result<Option<Header>, FileSourceError> {
    input.seek(&FilePosition::default())?;
    let start = input.position();
    let mut search = Search { input, start, settings, expected: Expected::new(settings, shape), shape };
    // The content of a dead letter comes with its header.
    if let Some(header) = search.input.facts().header.clone() {
        let row = Candidate { line: 0, end: start, cells: header.columns.clone(), is_misquoted: false };
        return search.accept(&row, header.delimiter, header.trim, None);
    }
    for _ in 0..settings.skip_lines.unwrap_or(0) {
        if search.input.take_line(0)?.is_none() {
            let why = "the file has fewer lines than skip_lines";
            let line = search.input.position().lines + 1;
            return if search.input.options.follow { Ok(None) } else { Err(search.error(line, why)) };
        }
    }
    let delimiter = settings.delimiter.or(declared_delimiter(search.input)?);
    search.start = search.input.position();
    if settings.has_header == Some(false) {
        search.without_header(delimiter)
    } else if settings.infer_header && search.expected.count() == 0 {
        search.by_inference(delimiter) // No name is expected, so the content must show which row is the header.
    } else {
        search.by_names(delimiter)
    }
}

/// Consumes Excel's `sep=;` line. `take_line(0)` consumes a line and keeps none of its bytes.
fn declared_delimiter(input: &mut Input) -> Result<Option<u8>, FileSourceError> {
    let [b's', b'e', b'p', b'=', delimiter, b'\r' | b'\n', ..] = *input.ahead() else { return Ok(None) };
    input.take_line(0)?;
    Ok(Some(delimiter))
}

impl Search<'_> {
    /// Binds the names in this row to the row type, and moves to the first row below.
    fn accept(
        &mut self,
        row: &Candidate,
        delimiter: u8,
        trim: bool,
        mut doubt: Option<String>,
    ) -> Result<Option<Header>, FileSourceError> {
        self.check_width(row)?;
        let mut names = row.cells.clone();
        let mut added = Vec::new();
        for column in self.settings.path_columns.of(self.input.facts()) {
            if !row.cells.iter().any(|own| self.expected.is_same(own, &column.name)) {
                names.push(column.name);
                added.push(column.value.unwrap_or_default());
            } else if !column.is_partition {
                return Err(self.error(row.line, &column.conflict()));
            }
        }
        let columns = self.expected.bind(&names);
        let columns = columns.map_err(|found| mismatch(self.input.path(), row.line, row.cells.iter(), found))?;
        if doubt.is_none() && matches!(self.shape, Shape::Cell) && row.cells.len() > 1 {
            let why = "the row type holds one value, but the file has several columns; use a struct, a tuple or a map. \
                A tuple of one value, such as (u64,), reads only the first column. An enum with fields needs \
                #[serde(tag)]";
            doubt = Some(why.to_owned());
        }
        self.input.malformed_header = self.malformed_text_up_to(row)?; // Text that is not UTF-8, with no encoding set.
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

    /// A job must stop before it commits such a header. Declaring the encoding later would change the committed text.
    fn malformed_text_up_to(&mut self, header: &Candidate) -> Result<Option<MalformedHeader>, FileSourceError> {
        self.input.seek(&FilePosition::default())?;
        let length = header.end.offset.saturating_sub(self.input.position().offset);
        let lines = self.input.ahead_up_to(length as usize).split_inclusive(|byte| *byte == b'\n');
        let malformed = (1..).zip(lines).find(|(_, text)| self.input.needs_encoding(text));
        Ok(malformed.map(|(line, _)| MalformedHeader { line, end: header.end.offset }))
    }

    /// Whether the quotes below the header are ordinary characters. Reads the whole file.
    fn has_plain_quotes(&self, header: &Candidate) -> Result<bool, FileSourceError> {
        // This pass waits for nothing, and takes a last line as it is.
        let mut input = self.input.reopen(self.input.options)?;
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
            return Err(self.error(row.line, &why));
        }
        Ok(())
    }

    fn error(&self, line: u64, why: &str) -> FileSourceError {
        unusable(self.input.path(), line, why)
    }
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
