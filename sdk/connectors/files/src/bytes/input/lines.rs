//! Takes lines from an [`Input`], and decides whether a last line without a line end is complete.

use std::fs;

use memchr::{memchr, memchr2};

use super::{Input, LineEnds};
use crate::{
    bytes::{
        content::Content, encoding::BYTE_ORDER_MARK, json_objects, plain_file::CHUNK_BYTES, signatures,
        writers::has_writer,
    },
    error::{FileSourceError, failed},
    position::FilePosition,
};

#[derive(Debug, Default)]
pub(crate) struct Taken {
    /// The line, or its start.
    pub(crate) text: Vec<u8>,
    pub(crate) length: u64,
    pub(crate) has_quote: bool,
    pub(crate) kind: TakenKind,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TakenKind {
    #[default]
    Line,
    /// A JSON object that shares its line or spans lines.
    Object,
    /// Such an object that is invalid, and starts at this offset. The text may include later records.
    BrokenJson { offset: u64 },
    /// JSON above the limit, which may hold many records.
    LongDocument,
}

impl Input {
    /// Consumes the rest of a line of which a part was read. `None` if it is still incomplete.
    pub(crate) fn finish_line(&mut self) -> Result<Option<FilePosition>, FileSourceError> {
        while self.peek()?.is_some() {
            if let Some(length) = memchr2(b'\n', b'\r', self.ahead()) {
                return self.take_with_line_end(length).map(|()| Some(self.position()));
            }
            self.take(self.ahead().len());
        }
        Ok(None)
    }

    /// Consumes `length` bytes and the line end after them.
    pub(crate) fn take_with_line_end(&mut self, length: usize) -> Result<(), FileSourceError> {
        let end = self.taken.length + length as u64;
        // An earlier read has ended this record before its line end, or between `\r` and `\n`.
        if let Some(&early) = self.early_ends.0.range(end..=end + 1).find(|early| **early > self.taken.length) {
            self.take((early - self.taken.length) as usize);
            return Ok(());
        }
        self.take(length + 1);
        if self.ends.last == Some(b'\r') && self.peek()?.is_none() {
            self.take_rest();
        }
        self.complete_crlf()
    }

    /// Ends a record at the end of the file.
    pub(crate) fn take_rest(&mut self) {
        self.take(self.ahead().len());
        self.early_ends.insert(self.taken.length); // A replay must end the record here too.
    }

    pub(crate) fn take_last_object(&mut self) {
        self.take_rest();
        self.object_end = (self.ends.last == Some(b'}')).then_some(self.taken.length);
    }

    fn complete_crlf(&mut self) -> Result<(), FileSourceError> {
        if self.ends.last == Some(b'\r') && self.peek()? == Some(b'\n') {
            self.take(1);
        }
        Ok(())
    }

    /// Skips the byte order mark or a line end that arrived late, and returns the first byte of the next line.
    pub(crate) fn start_line(&mut self) -> Result<Option<u8>, FileSourceError> {
        if self.taken.length == 0 {
            let known_length = self.length();
            while self.ahead().len() < CHUNK_BYTES && self.more()? {}
            // The file was still empty when it was opened, so it must be tested again for a JSON array.
            if self.options.arrays.may_split() && known_length < 2 && self.length() >= 2 {
                *self = self.reopen(self.options)?;
                return self.peek();
            }
            signatures::check(self.path(), self.ahead())?; // Rejects a known format that is not text.
            if self.ahead().starts_with(BYTE_ORDER_MARK) {
                self.take(BYTE_ORDER_MARK.len());
                self.text_start = self.taken.length;
            }
        }
        // The end of a JSON object that another follows counts as a line end.
        if self.ends.last == Some(b'}') && self.options.json_limit.is_some() && json_objects::precedes_object(self)? {
            self.ends = LineEnds { count: self.ends.count + 1, last: Some(b'\n') };
            self.object_end = Some(self.taken.length);
        }
        if self.is_inside_line() {
            match self.peek()? {
                None => {}
                Some(b'\r' | b'\n') => self.take(1),
                Some(_) => {
                    return Err(FileSourceError::Grown { path: self.path().to_owned(), offset: self.taken.length });
                }
            }
        }
        self.complete_crlf()?;
        self.peek()
    }

    /// Whether the end of the file completes a last line that has no line end.
    pub(crate) fn accepts_open_line(&self) -> Result<bool, FileSourceError> {
        // A limit is where an earlier read has ended a record.
        if self.limit.is_some() {
            return Ok(true);
        }
        if self.options.follow || self.options.require_line_end {
            return Ok(false);
        }
        let has_grown = match &self.file {
            Content::Decoded(file) if file.codec.is_some() => return Ok(true),
            Content::Rows(_) => return Ok(true),
            Content::Decoded(file) => file.has_grown(self.options.settle),
            Content::Plain(file) => file.has_grown(self.options.settle),
        };
        match has_grown.map_err(failed(&self.facts.path))? {
            true if !self.options.is_revisited => Err(FileSourceError::StillWritten { path: self.path().to_owned() }),
            true => Ok(false),
            // A directory source (`is_revisited`) has already checked for a writer, when it listed the file.
            false if self.options.is_revisited || self.download.is_some() => Ok(true),
            false => Ok(!fs::metadata(self.path()).is_ok_and(|file| has_writer(&file))),
        }
    }

    /// Consumes a line and keeps at most `kept` bytes of it. `None` if no complete line is left.
    pub(crate) fn take_line(&mut self, kept: usize) -> Result<Option<Taken>, FileSourceError> {
        if self.start_line()?.is_none() {
            return Ok(None);
        }
        match self.options.json_limit {
            Some(limit) => json_objects::take(self, limit, kept),
            None => self.take_plain_line(kept),
        }
    }

    pub(crate) fn take_plain_line(&mut self, kept: usize) -> Result<Option<Taken>, FileSourceError> {
        let start = self.position();
        let mut line = Taken::default();
        loop {
            let end = memchr2(b'\n', b'\r', self.ahead());
            let (text, _) = self.ahead().split_at(end.unwrap_or(self.ahead().len()));
            let length = text.len();
            line.text.extend_from_slice(text.get(..kept - line.text.len()).unwrap_or(text));
            line.has_quote |= memchr(b'"', text).is_some();
            line.length += length as u64;
            if end.is_some() {
                self.take_with_line_end(length)?;
                return Ok(Some(line));
            }
            self.take(length);
            if !self.more()? {
                break;
            }
        }
        if !self.accepts_open_line()? {
            return self.seek(&start).map(|()| None);
        }
        self.take_rest();
        Ok(Some(line))
    }
}
