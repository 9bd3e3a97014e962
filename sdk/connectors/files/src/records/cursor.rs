//! Runs a blocking file reader as the source of a job.

use std::{path::PathBuf, sync::Arc};

use ratified_runtime::{
    Cause,
    author::escaped,
    job::{DeadLetter, Read, SourceCapabilities, SourceProgress},
    spi::{LagProbe, at_input},
};

use super::decode::{Reader, fill};
use crate::{
    bytes::{input::Input, read_options::ReadOptions},
    error::FileSourceError,
    position::FilePosition,
    records::{lag::FileLag, record::describe, thread::FileThread},
};

#[derive(Debug)]
pub(crate) struct Cursor<R> {
    pub(crate) path: PathBuf,
    pub(crate) options: ReadOptions,
    /// The end of the last record. It excludes later blank lines, so that removing them is no change to the file.
    pub(crate) position: FilePosition,
    /// The length of the text at the last read.
    length: u64,
    /// `None` before the first seek, and after a call that failed or was cancelled.
    reader: Option<R>,
    thread: FileThread,
}

impl<R: Reader> Cursor<R> {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            options: ReadOptions::default(),
            position: FilePosition::default(),
            length: 0,
            reader: None,
            thread: FileThread::default(),
        }
    }

    pub(crate) fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(!self.options.follow).can_rewind(true)
    }

    pub(crate) fn lag_probe(&self) -> Arc<dyn LagProbe<FilePosition>> {
        Arc::new(FileLag { path: self.path.clone(), options: self.options })
    }

    pub(crate) fn progress(&self) -> SourceProgress {
        let offset = self.position.offset;
        SourceProgress::default()
            .bytes_read(offset)
            .total_bytes(self.length)
            .lag_bytes(self.length.saturating_sub(offset))
    }

    /// Makes the next seek open the file again.
    pub(crate) fn close(&mut self) {
        self.reader = None;
    }

    pub(crate) fn text_length(&mut self) -> u64 {
        self.reader.as_mut().map_or(0, |reader| reader.input().text_length(&self.position))
    }

    /// Reuses the open file, so that going back a few records does not reread it from the start.
    pub(crate) async fn seek(
        &mut self,
        to: Option<FilePosition>,
        open: impl FnOnce(Input) -> Result<R, FileSourceError> + Send + 'static,
    ) -> Result<(), Cause> {
        let path = self.path.clone();
        let options = self.options;
        let open = move || {
            let mut reader = open(Input::open(&path, options)?)?;
            if let Some(to) = to {
                reader.input().seek(&to)?;
            }
            Ok(reader)
        };
        self.seek_with(to, open, |reader, to| reader.input().seek(to)).await
    }

    /// `open` returns a new reader at the position, and `seek` moves an open one there.
    pub(crate) async fn seek_with(
        &mut self,
        to: Option<FilePosition>,
        open: impl FnOnce() -> Result<R, FileSourceError> + Send + 'static,
        seek: fn(&mut R, &FilePosition) -> Result<(), FileSourceError>,
    ) -> Result<(), Cause> {
        let kept = self.reader.take().zip(to);
        let moved = move || match kept {
            Some((mut reader, to)) => seek(&mut reader, &to).map(|()| reader),
            None => open(),
        };
        let mut reader = self.thread.run(moved).await?;
        self.position = to.unwrap_or_else(|| reader.input().position());
        self.length = self.reader.insert(reader).input().length();
        Ok(())
    }

    /// Whether the reader is before `at`. `Decode::resume` goes back to a half-written line that was completed later.
    pub(crate) fn is_before(&mut self, at: &FilePosition) -> bool {
        self.reader.as_mut().is_some_and(|reader| reader.input().position().offset < at.offset)
    }

    pub(crate) async fn read<T: Send + 'static>(
        &mut self,
        max_records: usize,
        step: impl Fn(&mut R, usize, &mut Vec<T>) -> Result<(), FileSourceError> + Send + 'static,
    ) -> Result<Read<T>, Cause> {
        self.read_with(move |reader, start| fill(reader, start, max_records, step)).await
    }

    /// Like `read`, with a function that calls [`fill`] itself. That returns one batch and the position after it.
    pub(crate) async fn read_with<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&mut R, FilePosition) -> Result<(Vec<T>, FilePosition), FileSourceError> + Send + 'static,
    ) -> Result<Read<T>, Cause> {
        let interrupted = || Cause::new(FileSourceError::Interrupted { path: self.path.clone() });
        let mut reader = self.reader.take().ok_or_else(interrupted)?;
        let start = self.position;
        let work = move || Ok((read(&mut reader, start)?, reader));
        let ((records, position), reader) = self.thread.run(work).await.map_err(allow_skip)?;
        self.position = position;
        let input = self.reader.insert(reader).input();
        self.length = input.length();
        if !records.is_empty() {
            return Ok(Read::Records(records));
        }
        if self.options.follow {
            return Ok(Read::Idle);
        }
        if !input.ahead().is_empty() {
            let path = self.path.display();
            let line = input.position().lines + 1;
            tracing::warn!(path = %escaped(&path), line, "the last record lacks a line end or a closing quote; leaving \
                it for the next run");
        }
        Ok(Read::End)
    }
}

/// Attaches the line of broken JSON to the error, so that the `skip` command can make it a dead letter.
fn allow_skip(error: Cause) -> Cause {
    let Some(FileSourceError::BrokenJson { path, line, .. }) = error.as_error().downcast_ref() else { return error };
    let letter = DeadLetter::new(describe(path, *line), "", "it is broken JSON").with_line(*line);
    at_input(error, letter)
}

macro_rules! cursor_methods {
    () => {
        fn position(&self) -> FilePosition {
            self.cursor.position
        }

        fn progress(&self) -> ratified_runtime::job::SourceProgress {
            self.cursor.progress()
        }

        fn describe(&self, position: &FilePosition) -> String {
            $crate::records::record::describe(&self.cursor.path, position.lines)
        }
    };
}
pub(crate) use cursor_methods;
