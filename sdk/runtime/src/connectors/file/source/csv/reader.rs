//! Turns records into rows and bad rows. Blocks.

use csv::ByteRecord;
use serde::de::DeserializeOwned;

use super::{
    BadRow, Row, RowFault, Settings,
    header::{self, Header},
    record::Framed,
    shape::Shape,
    values::{self, RowError},
};
use crate::{
    beginning::beginning,
    connectors::file::source::{
        FilePosition, FileRecord, FileSourceError, MAX_BAD_BYTES,
        cursor::Reader,
        input::Input,
        record::Origin,
        run::{Accepted, RunLine},
        typed::Decode,
        watched::Prefix,
    },
};

#[derive(Debug)]
pub(super) struct RowReader {
    input: Input,
    settings: Settings,
    shape: Shape,
    /// `None` while the file has no complete header.
    header: Option<Header>,
}

impl Reader for RowReader {
    fn input(&mut self) -> &mut Input {
        &mut self.input
    }
}

impl<T: DeserializeOwned> Decode<T> for RowReader {
    fn has_header(&self) -> bool {
        true
    }

    fn lacks_header(&self) -> bool {
        self.header.is_none()
    }

    fn decode(&mut self, max: usize, out: &mut Vec<FileRecord<T>>) -> Result<(), FileSourceError> {
        let origin = Origin::new(&self.input);
        let accepted = self.plain_rows(max, |value, line, _| out.push(origin.record(value, line)))?;
        if !origin.take(&mut self.input, accepted)
            && let Some(row) = self.next_row()?
        {
            let (line, value) =
                row.map_or_else(|bad| (bad.line, Err(bad.fault.to_string())), |row| (row.line, Ok(row.value)));
            let raw = self.header.as_ref().map(|header| header.records.raw.clone()).unwrap_or_default();
            out.push(FileRecord::single(value, &self.input, line, raw));
        }
        Ok(())
    }
}

impl RowReader {
    pub(super) fn open(mut input: Input, settings: Settings, shape: Shape) -> Result<Self, FileSourceError> {
        let header = header::read(&mut input, &settings, shape)?;
        Ok(Self { input, settings, shape, header })
    }

    /// Like [`Decode::decode`], for rows that each carry their position.
    pub(super) fn rows<T: DeserializeOwned>(
        &mut self,
        max: usize,
        out: &mut Vec<Result<Row<T>, BadRow>>,
    ) -> Result<(), FileSourceError> {
        self.input.start_line()?;
        let start = self.input.position();
        let mut prefix = Prefix { length: start.offset, crc32: start.crc32 };
        let accepted = self.plain_rows(max, |value, line, run| {
            prefix.extend(run.get(line.span.clone()).unwrap_or_default());
            let end = FilePosition { offset: prefix.length, lines: line.number, crc32: prefix.crc32 };
            out.push(Ok(Row { line: line.number, value, end }));
        })?;
        if self.input.take_run(accepted).is_empty() {
            out.extend(self.next_row()?);
        }
        Ok(())
    }

    /// Passes valid one-line rows to `accept`, with the bytes of their run. Any other row is left to `next_row`.
    fn plain_rows<T: DeserializeOwned>(
        &mut self,
        max: usize,
        mut accept: impl FnMut(T, &RunLine<'_>, &[u8]),
    ) -> Result<Accepted, FileSourceError> {
        let Some(header) = self.header.as_ref().filter(|header| self.input.position().offset >= header.end.offset)
        else {
            return Ok(Accepted::default());
        };
        let (run, settings, mut cells) = (self.input.run()?, &self.settings, Vec::with_capacity(header.columns.len()));
        Ok(run.offer(max, settings.limits.bytes, |line| {
            header.records.splitter.split_line(line.text, &mut cells).is_some()
                && cells.len() == header.columns.len()
                && !(settings.skip_blank_rows && cells.iter().all(|cell| cell.trim_ascii().is_empty()))
                && values::deserialize(&header.columns, &cells, settings.decimal_comma)
                    .map(|value| accept(value, &line, run.bytes))
                    .is_ok()
        }))
    }

    fn next_row<T: DeserializeOwned>(&mut self) -> Result<Option<Result<Row<T>, BadRow>>, FileSourceError> {
        if self.header.is_none() {
            self.header = header::read(&mut self.input, &self.settings, self.shape)?;
        }
        let Some(header) = &mut self.header else { return Ok(None) };
        if self.input.position().offset < header.end.offset {
            self.input.seek(&header.end)?;
        }
        while let Some(framed) = header.records.next(&mut self.input)? {
            let is_blank = framed.fault.is_none() && header.records.is_blank();
            if is_blank && self.settings.skip_blank_rows {
                continue;
            }
            let (line, length, end) = (framed.line, framed.length, self.input.position());
            let fault = match parse(header, framed, self.settings.decimal_comma) {
                Ok(value) => return Ok(Some(Ok(Row { line, value, end }))),
                Err(RowError::Header(mismatch)) => {
                    let names = header.columns.iter().map(|column| &column.name);
                    return Err(header::mismatch(self.input.path(), header.line, names, mismatch));
                }
                Err(_) if is_blank => continue,
                Err(RowError::Row(fault)) => fault,
                Err(RowError::Value(why)) => RowFault::Invalid { why },
            };
            return Ok(Some(Err(BadRow { line, fault, fields: kept(&header.records.fields), length, end })));
        }
        Ok(None)
    }
}

fn parse<T: DeserializeOwned>(header: &Header, framed: Framed, decimal_comma: bool) -> Result<T, RowError> {
    if let Some(fault) = framed.fault {
        return Err(RowError::Row(fault));
    }
    if let Some((index, raw)) = framed.misquoted {
        let why = "text follows the closing quote; write a quote inside a quoted field as \"\", or set quoting(false)";
        return Err(RowError::Value(why.to_owned()).at(header.columns.get(index), &raw));
    }
    let (expected, found) = (header.columns.len(), header.records.fields.len());
    if expected != found {
        return Err(RowError::Row(RowFault::Fields { expected, found }));
    }
    let mut cells = Vec::with_capacity(found);
    for (field, bytes) in header.records.fields.iter().enumerate() {
        cells.push(str::from_utf8(bytes).map_err(|_| RowError::Row(RowFault::NotUtf8 { field }))?);
    }
    values::deserialize(&header.columns, &cells, decimal_comma)
}

/// The fields of a bad row, as many of them as are kept.
fn kept(record: &ByteRecord) -> Vec<String> {
    let mut left = MAX_BAD_BYTES;
    let mut fields = Vec::new();
    for field in record {
        let text = String::from_utf8_lossy(field);
        let text = beginning(&text, left);
        fields.push(text.to_owned());
        // A field costs something also if it is empty.
        left = left.saturating_sub(text.len().saturating_add(4));
        if left == 0 {
            break;
        }
    }
    fields
}
