//! A file, line by line, with bounded memory.

use std::path::Path;

use crate::{
    bytes::{
        input::{Input, Taken},
        read_options::ReadOptions,
    },
    error::FileSourceError,
    position::FilePosition,
    records::decode::Reader,
};

/// The default line length limit: 1 MiB.
pub const DEFAULT_MAX_LINE_BYTES: usize = 1024 * 1024;

/// The bytes of a line, without its line end (`\n`, `\r\n` or `\r`) or the file's byte order mark.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawLine {
    /// The line number, starting at 1.
    pub number: u64,
    /// The line, truncated to the length limit.
    pub bytes: Vec<u8>,
    /// The full length in bytes.
    pub length: u64,
    /// False if `bytes` was truncated.
    pub is_whole: bool,
}

/// A blocking line reader for custom sources. Jobs normally use [`LineSource`](crate::LineSource).
#[derive(Debug)]
pub struct LineReader {
    pub(crate) input: Input,
    pub(crate) max_line_bytes: usize,
}

impl LineReader {
    /// Opens a file at a position; the default position is its start. Lines are truncated to `max_line_bytes`.
    ///
    /// # Errors
    /// The file is unreadable, is not text, or does not match the position.
    pub fn open(path: &Path, position: &FilePosition, max_line_bytes: usize) -> Result<Self, FileSourceError> {
        let mut input = Input::open(path, ReadOptions::default())?;
        input.seek(position)?;
        Ok(Self { input, max_line_bytes })
    }

    /// The position after the last line read.
    pub fn position(&self) -> FilePosition {
        self.input.position()
    }

    /// The next line, or `None` at the end of the file.
    ///
    /// # Errors
    /// The file is unreadable or has changed.
    pub fn next_line(&mut self) -> Result<Option<RawLine>, FileSourceError> {
        Ok(self.input.take_line(self.max_line_bytes)?.map(|taken| self.raw_line(taken)))
    }

    pub(crate) fn raw_line(&self, Taken { text, length, .. }: Taken) -> RawLine {
        let is_whole = text.len() as u64 == length;
        RawLine { number: self.position().lines, bytes: text, length, is_whole }
    }
}

impl Reader for LineReader {
    fn input(&mut self) -> &mut Input {
        &mut self.input
    }
}
