//! Consumes one record at a time. Where its end is uncertain, reading stops: a guess could resume inside a field.

use csv::ByteRecord;
use memchr::memchr2;

use super::{
    row::{DEFAULT_MAX_RECORD_BYTES, DEFAULT_MAX_RECORD_LINES, RowFault},
    split::{Split, Splitter},
};
use crate::{
    FileSourceError, MAX_BAD_BYTES,
    bytes::input::{Input, LineEnds},
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(super) bytes: usize,
    pub(super) lines: u64,
    pub(super) quoting: bool,
    pub(super) escape: Option<u8>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { bytes: DEFAULT_MAX_RECORD_BYTES, lines: DEFAULT_MAX_RECORD_LINES, quoting: true, escape: None }
    }
}

/// A consumed record. With a `fault` or a `misquoted` field, its only field is the raw line.
#[derive(Debug)]
pub(super) struct Framed {
    pub(super) line: u64,
    pub(super) length: u64,
    pub(super) fault: Option<RowFault>,
    pub(super) misquoted: Option<(usize, String)>, // The index and text of a field that continues after its quotes.
}

#[derive(Debug)]
pub(super) struct Records {
    pub(super) splitter: Splitter,
    limits: Limits,
    /// The number of columns, once the header is known.
    pub(super) width: Option<usize>,
    /// The fields of the last record.
    pub(super) fields: ByteRecord,
    /// The last record as it is in the file.
    pub(super) raw: Vec<u8>,
}

impl Records {
    pub(super) fn new(delimiter: u8, trim: bool, limits: Limits) -> Self {
        Self {
            splitter: Splitter::new(delimiter, trim, limits.quoting, limits.escape),
            limits,
            width: None,
            fields: ByteRecord::new(),
            raw: Vec::new(),
        }
    }

    pub(super) fn is_blank(&self) -> bool {
        self.fields.as_slice().trim_ascii().is_empty()
    }

    /// Whether the last record has `\"`, although no escape character is set.
    pub(super) fn may_need_escape(&self) -> bool {
        self.limits.quoting && self.limits.escape.is_none() && memchr::memmem::find(&self.raw, b"\\\"").is_some()
    }

    /// Skips empty lines and consumes a record. `None` if no complete record is left.
    pub(super) fn next(&mut self, input: &mut Input) -> Result<Option<Framed>, FileSourceError> {
        loop {
            match input.start_line()? {
                None => return Ok(None),
                Some(b'\r' | b'\n') => input.take_with_line_end(0)?,
                Some(_) => break,
            }
        }
        let line = input.position().lines + 1;
        let Limits { bytes, lines, .. } = self.limits;
        // The `skip` command has chosen this line, so it is one bad row even if it opens a quote.
        if input.options.passed_line == Some(line) {
            return self.bad_line(input, line, RowFault::OpenQuote { bytes, lines: 1 });
        }
        loop {
            let window = input.ahead().get(..bytes.saturating_add(1)).unwrap_or(input.ahead());
            let only_line =
                if lines == 1 { memchr2(b'\n', b'\r', window).and_then(|end| window.get(..=end)) } else { None };
            if let Some(split) = self.splitter.split(only_line.unwrap_or(window), &mut self.fields) {
                let length = split.length;
                let framed = self.check(input, line, split)?;
                input.take_with_line_end(length)?;
                return Ok(Some(framed));
            }
            if only_line.is_some() {
                return self.bad_line(input, line, RowFault::OpenQuote { bytes, lines });
            }
            if window.len() > bytes {
                return self.bad_line(input, line, RowFault::TooLong { limit: bytes });
            }
            if !input.more()? {
                return self.last_record(input, line);
            }
        }
    }

    fn last_record(&mut self, input: &mut Input, line: u64) -> Result<Option<Framed>, FileSourceError> {
        if !input.accepts_open_line()? {
            return Ok(None); // A writer may still complete the line, or the program requires a line end.
        }
        let Limits { bytes, lines, .. } = self.limits;
        match self.splitter.split(&[input.ahead(), b"\n"].concat(), &mut self.fields) {
            Some(split) => {
                let framed = self.check(input, line, split)?;
                input.take_rest();
                Ok(Some(framed))
            }
            None if lines == 1 => self.bad_line(input, line, RowFault::OpenQuote { bytes, lines }),
            None => Err(FileSourceError::StrayQuote { path: input.path().to_owned(), line }),
        }
    }

    /// Keeps the raw record. Fails if it spans too many lines, or spans lines only because of a stray quote.
    fn check(&mut self, input: &Input, line: u64, split: Split) -> Result<Framed, FileSourceError> {
        let raw = input.ahead().get(..split.length).unwrap_or_default();
        if let Some(first_end) = memchr2(b'\n', b'\r', raw) {
            // Two stray quotes can pair up. The first line then looks like a full row, and the merged record does not.
            let plain_fields = raw.split_at(first_end).0.split(|byte| *byte == self.splitter.delimiter).count();
            let is_merged = self.width.is_some_and(|width| self.fields.len() != width && plain_fields >= width);
            if split.misquoted.is_some() || is_merged {
                return Err(FileSourceError::StrayQuote { path: input.path().to_owned(), line });
            }
            let mut ends = LineEnds::default();
            let limit = self.limits.lines;
            ends.extend(raw);
            if ends.count >= limit {
                return Err(FileSourceError::TooManyLines { path: input.path().to_owned(), line, limit });
            }
        }
        raw.clone_into(&mut self.raw);
        if split.misquoted.is_some() {
            self.fields = ByteRecord::from(vec![raw]);
        }
        Ok(Framed { line, length: split.length as u64, fault: None, misquoted: split.misquoted })
    }

    /// Consumes one line as a bad row, provided the next line is certain to start a record.
    fn bad_line(&mut self, input: &mut Input, line: u64, fault: RowFault) -> Result<Option<Framed>, FileSourceError> {
        let Some(taken) = input.take_line(MAX_BAD_BYTES)? else { return Ok(None) };
        if taken.has_quote && self.limits.quoting && self.limits.lines > 1 && input.options.passed_line != Some(line) {
            return Err(FileSourceError::RecordTooLong {
                path: input.path().to_owned(),
                line,
                limit: self.limits.bytes,
            });
        }
        self.fields = ByteRecord::from(vec![&taken.text]);
        self.raw = taken.text;
        Ok(Some(Framed { line, length: taken.length, fault: Some(fault), misquoted: None }))
    }
}
