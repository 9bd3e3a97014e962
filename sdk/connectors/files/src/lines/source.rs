//! Lines as the source of a job.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    job::{JobInput, JobSource, Read, Source, SourceCapabilities},
    spi::{JobHooks, LagProbe, Polling, SourceHooks, Wakeup},
};
use thiserror::Error;

use super::reader::{DEFAULT_MAX_LINE_BYTES, LineReader, RawLine};
use crate::{
    MAX_BAD_BYTES,
    bytes::{
        encoding::TextEncoding,
        input::{Input, TakenKind},
        json_array::Arrays,
    },
    error::FileSourceError,
    position::FilePosition,
    records::{
        blocks::{Block, Blocks, Converted},
        cursor::{Cursor, cursor_methods},
        decode::{Decode, Decoder, Demand, Reader},
        record::{FileRecord, file_record_methods},
    },
    sources::file::FileSource,
};

/// A line of text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// The line number, starting at 1.
    pub number: u64,
    /// The text, without its line end.
    pub text: String,
}

/// A line that is too long or not UTF-8. The transform decides what to do with it, usually writing a dead letter.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {number} ({length} bytes): {fault}")]
pub struct BadLine {
    /// The line number, starting at 1.
    pub number: u64,
    /// The cause.
    pub fault: LineFault,
    /// The line, truncated to [`MAX_BAD_BYTES`].
    pub bytes: Vec<u8>,
    /// The full length in bytes.
    pub length: u64,
}

/// The cause of a [`BadLine`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum LineFault {
    /// The line exceeds the length limit.
    #[error("the line exceeds {limit} bytes; raise max_line_bytes")]
    TooLong {
        /// The limit in bytes.
        limit: usize,
    },
    /// The line is not UTF-8.
    #[error("invalid UTF-8 after {valid_up_to} bytes; convert the file to UTF-8")]
    NotUtf8 {
        /// The length of the valid prefix.
        valid_up_to: usize,
    },
}

/// Reads every line of a file, in order, as a [`Line`] or a [`BadLine`].
///
/// Lines end with `\n`, `\r\n` or `\r`, and a leading byte order mark is skipped. The file may grow; a change to bytes
/// already read stops the source with a [`FileSourceError`](crate::FileSourceError).
#[derive(Debug)]
pub struct LineSource {
    cursor: Cursor<LineReader>,
    max_line_bytes: usize,
    skip_blank_lines: bool,
}

impl LineSource {
    /// Creates the source. The file is opened when the job starts.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { cursor: Cursor::new(path.into()), max_line_bytes: DEFAULT_MAX_LINE_BYTES, skip_blank_lines: false }
    }

    /// Sets the line length limit, at least 1. Default: [`DEFAULT_MAX_LINE_BYTES`].
    #[must_use]
    pub fn max_line_bytes(mut self, bytes: usize) -> Self {
        self.max_line_bytes = bytes.max(1);
        self
    }

    /// Skips lines that are empty or contain only whitespace, as a reader of JSON lines usually should.
    #[must_use]
    pub fn skip_blank_lines(mut self, skip: bool) -> Self {
        self.skip_blank_lines = skip;
        self
    }

    /// Sets the file's encoding. A byte order mark overrides it. Default: UTF-8, and a malformed line stops a job.
    #[must_use]
    pub fn encoding(mut self, encoding: TextEncoding) -> Self {
        self.cursor.options.encoding = Some(encoding);
        self
    }

    /// Waits for more lines at the end of the file, like `tail -f`. A line is read once its line end is written.
    #[must_use]
    pub fn follow(mut self, follow: bool) -> Self {
        self.cursor.options.follow = follow;
        self
    }

    /// Leaves a last line without a line end for the next run. Use it for scheduled runs over a growing file.
    #[must_use]
    pub fn require_line_end(mut self, require: bool) -> Self {
        self.cursor.options.require_line_end = require;
        self
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.cursor.path
    }

    pub(crate) fn of_json(mut self, arrays: Arrays) -> Self {
        self.cursor.options.arrays = arrays;
        self.cursor.options.json_limit = Some(self.max_line_bytes);
        self
    }

    pub(crate) fn decoded<T: 'static>(
        self,
        open: impl Fn(TextLines) -> Decoder<T> + Send + Sync + 'static,
    ) -> FileSource<T> {
        let Self { cursor, max_line_bytes, skip_blank_lines } = self;
        let json_limit = cursor.options.json_limit;
        let lines = move |mut input: Input| {
            input.options.json_limit = json_limit;
            TextLines { reader: LineReader { input, max_line_bytes }, skip_blank_lines, blocks: Blocks::default() }
        };
        FileSource::new(cursor.path, cursor.options, Arc::new(move |input| Ok(open(lines(input)))))
    }
}

#[async_trait]
impl Source for LineSource {
    type Record = Result<Line, BadLine>;
    type Position = FilePosition;

    async fn seek(&mut self, position: Option<&FilePosition>) -> Result<(), Cause> {
        let max_line_bytes = self.max_line_bytes;
        self.cursor.seek(position.copied(), move |input| Ok(LineReader { input, max_line_bytes })).await
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Self::Record>, Cause> {
        let skip_blank = self.skip_blank_lines;
        let step = move |reader: &mut LineReader, _, out: &mut Vec<_>| {
            out.extend(next_text(reader, skip_blank)?.map(|next| next.line));
            Ok(())
        };
        self.cursor.read(max_records, step).await
    }

    fn capabilities(&self) -> SourceCapabilities {
        self.cursor.capabilities()
    }

    cursor_methods!();

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

impl SourceHooks<FilePosition> for LineSource {
    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<FilePosition>>> {
        Some(self.cursor.lag_probe())
    }

    fn polling(&mut self, _: &Wakeup) -> Polling {
        Polling::Local
    }

    fn clear_cache(&mut self) {
        self.cursor.close();
    }
}

impl From<LineSource> for FileSource<String> {
    fn from(source: LineSource) -> Self {
        source.decoded(|lines| lines.parsed(|line| Ok(line.to_owned())))
    }
}

impl JobSource for LineSource {
    type Source = FileSource<String>;
    type Value = String;

    file_record_methods!();

    fn into_input(self) -> JobInput<Self::Source> {
        FileSource::from(self).hooked()
    }
}

/// The lines of a file. Runs of valid lines are parsed in parallel, as *blocks*, and any other line by itself.
pub(crate) struct TextLines {
    reader: LineReader,
    skip_blank_lines: bool,
    pub(crate) blocks: Blocks,
}

impl TextLines {
    pub(crate) fn input(&mut self) -> &mut Input {
        &mut self.reader.input
    }

    pub(crate) fn parsed<T: 'static>(
        self,
        parse: impl Fn(&str) -> Result<T, String> + Send + Sync + 'static,
    ) -> Decoder<T> {
        Box::new(ParsedLines { lines: self, parse })
    }

    /// Returns `false` if the next line cannot be part of a block, and so needs `next_record`.
    pub(crate) fn read_blocks<T: Send>(
        &mut self,
        demand: Demand<'_, T>,
        convert: impl Fn(&Block<'_>) -> Converted<T> + Sync,
        out: &mut Vec<FileRecord<T>>,
    ) -> Result<bool, FileSourceError> {
        self.blocks.read(&mut self.reader.input, demand, self.reader.max_line_bytes, convert, out)
    }

    pub(crate) fn next_record<T>(
        &mut self,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<FileRecord<T>>, FileSourceError> {
        let next = next_text(&mut self.reader, self.skip_blank_lines)?;
        self.blocks.has_objects = next.as_ref().is_some_and(|next| next.is_object);
        let input = &self.reader.input;
        Ok(next.map(|next| match next.line {
            Ok(Line { number, text }) => FileRecord::single(parse(&text), input, number, text.as_bytes()),
            Err(bad) => FileRecord::single(Err(bad.fault.to_string()), input, bad.number, &bad.bytes),
        }))
    }
}

struct ParsedLines<P> {
    lines: TextLines,
    parse: P,
}

impl<P: Send + 'static> Reader for ParsedLines<P> {
    fn input(&mut self) -> &mut Input {
        self.lines.input()
    }
}

impl<T, P: Fn(&str) -> Result<T, String> + Send + Sync + 'static> Decode<T> for ParsedLines<P> {
    fn decode(&mut self, demand: Demand<'_, T>, out: &mut Vec<FileRecord<T>>) -> Result<(), FileSourceError>
    where
        T: Send,
    {
        let parse = &self.parse;
        let convert = |block: &Block<'_>| {
            // A blank or invalid line gives `None`, which ends the block.
            block.rows(demand.format, |line| (!line.trim_ascii().is_empty()).then(|| parse(line).ok())?)
        };
        if !self.lines.read_blocks(demand, convert, out)? {
            out.extend(self.lines.next_record(parse)?);
        }
        Ok(())
    }
}

struct NextText {
    line: Result<Line, BadLine>,
    /// It is a JSON object that shares its line or spans lines.
    is_object: bool,
}

fn next_text(reader: &mut LineReader, skip_blank: bool) -> Result<Option<NextText>, FileSourceError> {
    let limit = reader.max_line_bytes;
    while let Some(taken) = reader.input.take_line(limit.max(MAX_BAD_BYTES))? {
        let path = reader.input.path();
        let line = reader.position().lines;
        // Broken JSON is an error, unless the `skip` command passes this line or the job has passed it before.
        let is_passed = reader.input.is_rereading || reader.input.options.passed_line == Some(line);
        match taken.kind {
            TakenKind::LongDocument => return Err(FileSourceError::DocumentTooLong { path: path.into(), line, limit }),
            TakenKind::BrokenJson { offset } if !is_passed => {
                return Err(FileSourceError::BrokenJson { path: path.into(), line, offset });
            }
            _ => {}
        }
        let is_object = taken.kind == TakenKind::Object;
        let line = reader.raw_line(taken);
        if !(skip_blank && line.is_whole && line.bytes.trim_ascii().is_empty()) {
            return Ok(Some(NextText { line: as_text(line, limit), is_object }));
        }
    }
    Ok(None)
}

fn as_text(line: RawLine, limit: usize) -> Result<Line, BadLine> {
    let RawLine { number, bytes, length, is_whole } = line;
    let bad = |fault, mut bytes: Vec<u8>| {
        bytes.truncate(MAX_BAD_BYTES);
        BadLine { number, fault, bytes, length }
    };
    if !is_whole || bytes.len() > limit {
        return Err(bad(LineFault::TooLong { limit }, bytes));
    }
    String::from_utf8(bytes).map(|text| Line { number, text }).map_err(|error| {
        let valid_up_to = error.utf8_error().valid_up_to();
        bad(LineFault::NotUtf8 { valid_up_to }, error.into_bytes())
    })
}
