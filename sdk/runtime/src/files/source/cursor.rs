//! Runs a blocking file reader as the source of a job.

use std::{path::PathBuf, sync::Arc};

use super::{
    FilePosition, FileSourceError,
    input::{Input, Tail},
    relocate::FileLag,
    thread::FileThread,
};
use crate::{
    connector::LagProbe,
    error::Cause,
    job::{Read, SourceCapabilities, SourceProgress},
    redact::escaped,
};

/// A batch ends early after this much input, so that long records do not multiply memory use.
const MAX_BATCH_BYTES: u64 = 1024 * 1024;

pub(super) trait Reader: Send + 'static {
    fn input(&mut self) -> &mut Input;

    /// The most lines of one read, for a format whose records can be much larger than their text.
    fn max_lines(&self) -> usize {
        usize::MAX
    }
}

#[derive(Debug)]
pub(super) struct Cursor<R> {
    pub(super) path: PathBuf,
    pub(super) tail: Tail,
    /// After the last record. Blank lines that follow it may still be removed.
    pub(super) position: FilePosition,
    /// The length of the text at the last read.
    length: u64,
    /// `None` before the first seek, and after a call that failed or was cancelled.
    reader: Option<R>,
    thread: FileThread,
}

impl<R: Reader> Cursor<R> {
    pub(super) fn new(path: PathBuf) -> Self {
        Self {
            path,
            tail: Tail::default(),
            position: FilePosition::default(),
            length: 0,
            reader: None,
            thread: FileThread::default(),
        }
    }

    pub(super) fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(!self.tail.follow).can_rewind(true)
    }

    pub(super) fn lag_probe(&self) -> Arc<dyn LagProbe<FilePosition>> {
        Arc::new(FileLag(self.path.clone(), self.tail))
    }

    pub(super) fn progress(&self) -> SourceProgress {
        let offset = self.position.offset;
        SourceProgress::default()
            .bytes_read(offset)
            .total_bytes(self.length)
            .lag_bytes(self.length.saturating_sub(offset))
    }

    /// Makes the next seek open the file again.
    pub(super) fn close(&mut self) {
        self.reader = None;
    }

    /// See [`Input::text_length`].
    pub(super) fn text_length(&mut self) -> u64 {
        self.reader.as_mut().map_or(0, |reader| reader.input().text_length(&self.position))
    }

    /// Reuses the open file, so that going back a few records does not reread it from the start.
    pub(super) async fn seek(
        &mut self,
        to: Option<FilePosition>,
        open: impl FnOnce(Input) -> Result<R, FileSourceError> + Send + 'static,
    ) -> Result<(), Cause> {
        let (path, tail) = (self.path.clone(), self.tail);
        let open = move || {
            let mut reader = open(Input::open(&path, tail)?)?;
            to.map_or(Ok(()), |to| reader.input().seek(&to)).map(|()| reader)
        };
        self.seek_with(to, open, |reader, to| reader.input().seek(to)).await
    }

    /// `open` returns a new reader at the position, and `seek` moves an open one there.
    pub(super) async fn seek_with(
        &mut self,
        to: Option<FilePosition>,
        open: impl FnOnce() -> Result<R, FileSourceError> + Send + 'static,
        seek: fn(&mut R, &FilePosition) -> Result<(), FileSourceError>,
    ) -> Result<(), Cause> {
        let kept = self.reader.take().zip(to);
        let moved = move || kept.map_or_else(open, |(mut reader, to)| seek(&mut reader, &to).map(|()| reader));
        let mut reader = self.thread.run(moved).await?;
        self.position = to.unwrap_or_else(|| reader.input().position());
        self.length = self.reader.insert(reader).input().length();
        Ok(())
    }

    /// Whether a seek to this position has gone back to the start of its last line.
    pub(super) fn is_before(&mut self, at: &FilePosition) -> bool {
        self.reader.as_mut().is_some_and(|reader| reader.input().position().offset < at.offset)
    }

    pub(super) async fn read<T: Send + 'static>(
        &mut self,
        max_records: usize,
        step: impl Fn(&mut R, usize, &mut Vec<T>) -> Result<(), FileSourceError> + Send + 'static,
    ) -> Result<Read<T>, Cause> {
        self.read_with(move |reader, start| fill(reader, start, max_records, step)).await
    }

    /// Like `read`, with a function that calls [`fill`] itself.
    pub(super) async fn read_with<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&mut R, FilePosition) -> Result<(Vec<T>, FilePosition), FileSourceError> + Send + 'static,
    ) -> Result<Read<T>, Cause> {
        let interrupted = || Cause::new(FileSourceError::Interrupted { path: self.path.clone() });
        let (mut reader, start) = (self.reader.take().ok_or_else(interrupted)?, self.position);
        let ((records, position), reader) = self.thread.run(move || Ok((read(&mut reader, start)?, reader))).await?;
        self.position = position;
        let input = self.reader.insert(reader).input();
        self.length = input.length();
        if !records.is_empty() {
            return Ok(Read::Records(records));
        }
        if self.tail.follow {
            return Ok(Read::Idle);
        }
        if !input.ahead().is_empty() {
            let (path, line) = (self.path.display(), input.position().lines + 1);
            tracing::warn!(path = %escaped(&path), line, "the last record lacks a line end or a closing quote; leaving it for the next run");
        }
        Ok(Read::End)
    }
}

/// The `Source` methods that a `cursor` field provides.
macro_rules! cursor_methods {
    () => {
        fn position(&self) -> FilePosition {
            self.cursor.position
        }

        fn progress(&self) -> $crate::job::SourceProgress {
            self.cursor.progress()
        }

        fn describe(&self, position: &FilePosition) -> String {
            $crate::files::source::record::describe(&self.cursor.path, position.lines)
        }
    };
}
pub(super) use cursor_methods;

/// Reads a batch, and returns the position after its last record. Each `step` appends up to the given number of records
/// and stops directly after the last; it appends none at the end of the file.
pub(super) fn fill<R: Reader + ?Sized, T>(
    reader: &mut R,
    start: FilePosition,
    max_records: usize,
    step: impl Fn(&mut R, usize, &mut Vec<T>) -> Result<(), FileSourceError>,
) -> Result<(Vec<T>, FilePosition), FileSourceError> {
    let (mut records, mut position) = (Vec::with_capacity(max_records.min(4096)), start);
    reader.input().poll();
    let decoded = reader.input().decoded_bytes;
    while records.len() < max_records
        && position.offset.abs_diff(start.offset) + reader.input().decoded_bytes.saturating_sub(decoded)
            < MAX_BATCH_BYTES
    {
        let before = records.len();
        if before > 0 && position.lines.abs_diff(start.lines) >= reader.max_lines() as u64 {
            break;
        }
        step(reader, max_records - before, &mut records)?;
        if records.len() == before {
            break;
        }
        let input = reader.input();
        position = input.position();
        if input.may_be_cut() {
            let (path, line) = (input.path().display(), position.lines);
            tracing::warn!(path = %escaped(&path), line, "the last line has no line end and is taken as complete; set require_line_end for files that are still being written");
        }
    }
    Ok((records, position))
}
