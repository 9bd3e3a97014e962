//! Turns records into rows and bad rows, with blocking I/O.
//!
//! Lines that are one valid row each are read in bulk. Every other record goes through [`RowReader::next_row`]. A
//! header is not *settled* while its rows may be misread, as when another delimiter fits the file too.

use std::borrow::Cow;

use csv::ByteRecord;
use ratified_protocol::beginning;
use serde::de::DeserializeOwned;

use super::{
    columns::{Column, Mismatch},
    error::RowError,
    header::{self, Header},
    record::{Framed, Records},
    row::{BadRow, Row, RowFault},
    settings::Settings,
    shape::Shape,
    values::RowType,
};
use crate::{
    FilePosition, FileSourceError, MAX_BAD_BYTES,
    bytes::{buffered_lines::Accepted, input::Input, plain_file::Prefix},
    records::{
        blocks::{Block, Blocks, Converted},
        decode::{Decode, Demand, Reader},
        record::FileRecord,
    },
};

const ESCAPE: &str = r#"if quotes are written as \", as by Spark, set escape(b'\\')"#;

#[derive(Debug)]
pub(crate) struct RowReader {
    input: Input,
    settings: Settings,
    shape: Shape, // The kind of the row type, such as a struct with its field names, or a tuple.
    /// `None` while the file has no complete header.
    header: Option<Header>,
    blocks: Blocks, // Reads the plain rows in bulk.
}

/// Splits the lines that are one whole row each.
#[derive(Clone, Copy)]
pub(crate) struct PlainRows<'a> {
    header: &'a Header,
    settings: &'a Settings,
}

impl<'a> PlainRows<'a> {
    /// `None` until the input is past a header that is settled.
    fn new(header: Option<&'a Header>, settings: &'a Settings, input: &Input) -> Option<Self> {
        let header = header.filter(|header| input.position().offset >= header.end.offset && header.is_settled())?;
        Some(Self { header, settings })
    }

    pub(crate) fn columns(self) -> &'a [Column] {
        &self.header.columns
    }

    /// Appends the cells of a row. After `false`, they are incomplete.
    #[inline]
    pub(crate) fn split(self, line: &'a str, cells: &mut Vec<Cow<'a, str>>) -> bool {
        let start = cells.len();
        let added = &self.header.added; // The values of the last columns, which come from the path.
        let is_row = self.header.records.splitter.split_line(line, cells).is_some()
            && cells.len() - start + added.len() == self.columns().len()
            && !(self.settings.skip_blank_rows && cells.iter().skip(start).all(|cell| cell.trim_ascii().is_empty()));
        cells.extend(added.iter().map(Cow::from));
        is_row
    }

    #[inline]
    fn parse<T: DeserializeOwned>(self, line: &'a str, cells: &mut Vec<Cow<'a, str>>) -> Option<T> {
        cells.clear();
        if !self.split(line, cells) {
            return None;
        }
        self.header.row_type.deserialize(self.columns(), cells).ok()
    }
}

impl Reader for RowReader {
    fn input(&mut self) -> &mut Input {
        &mut self.input
    }

    fn max_lines(&self) -> usize {
        self.header.as_ref().map_or(usize::MAX, |header| header.max_rows)
    }
}

impl<T: DeserializeOwned> Decode<T> for RowReader {
    fn has_header(&self) -> bool {
        true
    }

    fn lacks_header(&self) -> bool {
        Self::lacks_header(self)
    }

    fn decode(&mut self, demand: Demand<'_, T>, out: &mut Vec<FileRecord<T>>) -> Result<(), FileSourceError>
    where
        T: Send,
    {
        let is_read = self.read_blocks(demand, out, |plain, block| {
            let mut cells = Vec::with_capacity(plain.columns().len());
            block.rows(demand.format, |line| plain.parse(line, &mut cells))
        })?;
        if !is_read {
            out.extend(self.next_record(RowType::deserialize)?);
        }
        Ok(())
    }
}

impl RowReader {
    pub(crate) fn open(mut input: Input, settings: Settings, shape: Shape) -> Result<Self, FileSourceError> {
        // `FileSource::or_json` turns on the framing of JSON objects for every file, including this CSV file.
        input.options.json_limit = None;
        let header = header::read(&mut input, &settings, &shape)?;
        Ok(Self { input, settings, shape, header, blocks: Blocks::default() })
    }

    pub(crate) fn lacks_header(&self) -> bool {
        self.header.is_none()
    }

    pub(crate) fn decimal_comma(&self) -> bool {
        self.settings.decimal_comma
    }

    /// Whether a point may group thousands: the delimiter was detected as `;`, and `decimal_comma` is not set.
    pub(crate) fn has_ambiguous_points(&self) -> bool {
        let has_semicolons = self.input.facts().header.as_ref().is_some_and(|header| header.delimiter == b';');
        has_semicolons && self.settings.delimiter.is_none() && !self.settings.decimal_comma
    }

    /// Appends the records of the next plain rows. Returns `false` if the next row needs [`Self::next_record`].
    pub(crate) fn read_blocks<T: Send>(
        &mut self,
        demand: Demand<'_, T>,
        out: &mut Vec<FileRecord<T>>,
        convert: impl Fn(PlainRows<'_>, &Block<'_>) -> Converted<T> + Sync,
    ) -> Result<bool, FileSourceError> {
        let Some(plain) = PlainRows::new(self.header.as_ref(), &self.settings, &self.input) else { return Ok(false) };
        self.blocks.limit_lines(plain.header.max_rows);
        self.blocks.read(&mut self.input, demand, self.settings.limits.bytes, |block| convert(plain, block), out)
    }

    /// Reads one row of any form.
    pub(crate) fn next_record<T>(
        &mut self,
        convert: impl Fn(&RowType, &[Column], &[Cow<'_, str>]) -> Result<T, RowError>,
    ) -> Result<Option<FileRecord<T>>, FileSourceError> {
        let Some(row) = self.next_row(convert)? else { return Ok(None) };
        let records = self.header.as_ref().map(|header| &header.records);
        let (line, value) = match row {
            Ok(row) => (row.line, Ok(row.value)),
            Err(BadRow { line, fault: fault @ (RowFault::Fields { .. } | RowFault::OpenQuote { .. }), .. })
                if records.is_some_and(Records::may_need_escape) =>
            {
                (line, Err(format!("{fault}; {ESCAPE}")))
            }
            Err(bad) => (bad.line, Err(bad.fault.to_string())),
        };
        let raw = records.map(|records| records.raw.as_slice()).unwrap_or_default();
        Ok(Some(FileRecord::single(value, &self.input, line, raw)))
    }

    /// Like [`Decode::decode`], for rows that each carry their position.
    pub(super) fn rows<T: DeserializeOwned>(
        &mut self,
        max: usize,
        out: &mut Vec<Result<Row<T>, BadRow>>,
    ) -> Result<(), FileSourceError> {
        self.input.start_line()?;
        let start = self.input.position();
        let mut accepted = Accepted::default();
        if let Some(plain) = PlainRows::new(self.header.as_ref(), &self.settings, &self.input) {
            let run = self.input.run()?;
            let mut cells = Vec::with_capacity(plain.columns().len());
            let max = max.min(plain.header.max_rows);
            let mut prefix = Prefix { length: start.offset, crc32: start.crc32 };
            for (line, span) in (run.first_line..).zip(run.spans(self.settings.limits.bytes)).take(max) {
                let text = run.bytes.get(span.start..span.end).and_then(|text| str::from_utf8(text).ok());
                let Some(value) = text.and_then(|text| plain.parse(text, &mut cells)) else { break };
                prefix.extend(run.bytes.get(span.start..span.next).unwrap_or_default());
                let end = FilePosition { offset: prefix.length, lines: line, crc32: prefix.crc32 };
                out.push(Ok(Row { line, value, end }));
                accepted = Accepted { bytes: span.next, lines: accepted.lines + 1 };
            }
        }
        if self.input.take_run(accepted).is_empty() {
            out.extend(self.next_row(RowType::deserialize)?);
        }
        Ok(())
    }

    fn next_row<T>(
        &mut self,
        convert: impl Fn(&RowType, &[Column], &[Cow<'_, str>]) -> Result<T, RowError>,
    ) -> Result<Option<Result<Row<T>, BadRow>>, FileSourceError> {
        if self.header.is_none() {
            self.header = header::read(&mut self.input, &self.settings, &self.shape)?;
        }
        let Some(header) = &mut self.header else { return Ok(None) };
        header.settle(&self.input)?; // Fails for an unsettled header, unless the job resumes after the first row.
        if self.input.position().offset < header.end.offset {
            self.input.seek(&header.end)?;
        }
        while let Some(framed) = header.records.next(&mut self.input)? {
            let is_blank = framed.fault.is_none() && header.records.is_blank();
            if is_blank && self.settings.skip_blank_rows {
                continue;
            }
            let Framed { line, length, .. } = framed;
            let end = self.input.position();
            let cells = cells_of(&header.records, &header.columns, &header.added, framed);
            let converted = cells.and_then(|cells| convert(&header.row_type, &header.columns, &cells));
            let fault = match converted {
                Ok(value) => return Ok(Some(Ok(Row { line, value, end }))),
                Err(RowError::Header(Mismatch::Missing(field))) if self.settings.has_header == Some(false) => {
                    let why = format!(
                        "the file has no header, and the row type needs a column {field:?}; name all columns with \
                         column_names"
                    );
                    return Err(FileSourceError::Header { path: self.input.path().to_owned(), line: header.line, why });
                }
                Err(RowError::Header(mismatch)) => {
                    let names = header.columns.iter().map(|column| &column.name);
                    return Err(header::mismatch(self.input.path(), header.line, names, mismatch));
                }
                Err(_) if is_blank => continue,
                Err(RowError::Row(fault)) => fault,
                Err(RowError::Value(why) | RowError::UnknownVariant(why)) => RowFault::Invalid { why },
            };
            return Ok(Some(Err(BadRow { line, fault, fields: kept(&header.records.fields), length, end })));
        }
        Ok(None)
    }
}

/// The last record as text, followed by the `added` cells from the path.
fn cells_of<'a>(
    records: &'a Records,
    columns: &[Column],
    added: &'a [String],
    framed: Framed,
) -> Result<Vec<Cow<'a, str>>, RowError> {
    if let Some(fault) = framed.fault {
        return Err(RowError::Row(fault));
    }
    if let Some((index, raw)) = framed.misquoted {
        let remedy = match records.may_need_escape() {
            true => ESCAPE,
            false => "write a quote inside a quoted field as \"\", or set quoting(false)",
        };
        let why = format!("text follows the closing quote; {remedy}");
        return Err(RowError::Value(why).at(columns.get(index), &raw));
    }
    let expected = columns.len() - added.len();
    let found = records.fields.len();
    if expected != found {
        return Err(RowError::Row(RowFault::Fields { expected, found }));
    }
    let mut cells = Vec::with_capacity(found);
    for (field, bytes) in records.fields.iter().enumerate() {
        cells.push(str::from_utf8(bytes).map_err(|_| RowError::Row(RowFault::NotUtf8 { field }))?.into());
    }
    cells.extend(added.iter().map(Cow::from));
    Ok(cells)
}

/// The fields of a bad row, as many of them as are kept.
fn kept(record: &ByteRecord) -> Vec<String> {
    let mut left = MAX_BAD_BYTES;
    let mut fields = Vec::new();
    for field in record {
        let text = String::from_utf8_lossy(field);
        let text = beginning(&text, left);
        fields.push(text.to_owned());
        // An empty field counts too, for its quotes and separator in JSON.
        left = left.saturating_sub(text.len().saturating_add(4));
        if left == 0 {
            break;
        }
    }
    fields
}
