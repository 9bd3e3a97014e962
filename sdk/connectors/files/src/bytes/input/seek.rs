//! Moves an [`Input`] to a stored position, and verifies the text before it.

use ratified_runtime::author::escaped;

use super::{Input, LineEnds};
use crate::{
    bytes::{
        encoding::TextEncoding,
        json_array::Arrays,
        plain_file::{PROGRESS_BYTES, Prefix},
        read_options::ReadOptions,
    },
    error::{FileSourceError, failed},
    position::FilePosition,
};

impl Input {
    /// Moves to a position and verifies its checksum, in time proportional to the distance. A job that has begun to
    /// read an array as lines continues that way.
    pub(crate) fn seek(&mut self, to: &FilePosition) -> Result<(), FileSourceError> {
        match self.seek_in_text(to) {
            Err(changed @ FileSourceError::Changed { .. }) if self.file.is_array() => {
                let mut lines = self.reopen(ReadOptions { arrays: Arrays::Never, ..self.options })?;
                lines.seek_in_text(to).map_err(|_| changed)?;
                *self = lines;
                Ok(())
            }
            Err(FileSourceError::Changed { .. }) if self.was_read_as_utf8(to) => {
                // A reload in the declared encoding would garble the lines that are UTF-8.
                let why = format!(
                    "it was read as UTF-8 up to line {}, so its encoding cannot change. Declare UTF-8, which makes the \
                     lines in another encoding dead letters. To load it all again instead, first convert only those \
                     lines to UTF-8. Then declare UTF-8, empty the output and use `reset`",
                    to.lines
                );
                Err(failed(self.path())(std::io::Error::other(why)))
            }
            sought => sought,
        }
    }

    /// Such a file would otherwise count as a new one, and be loaded a second time.
    fn was_read_as_utf8(&self, to: &FilePosition) -> bool {
        let as_utf8 = ReadOptions { encoding: Some(TextEncoding::UTF_8), ..self.options };
        self.options.encoding.is_some_and(|declared| declared != TextEncoding::UTF_8)
            && self.reopen(as_utf8).is_ok_and(|mut input| input.seek_in_text(to).is_ok())
    }

    /// Lines are counted again, because release 8c024a7 stored positions between `\r` and `\n` with one line fewer.
    fn seek_in_text(&mut self, to: &FilePosition) -> Result<(), FileSourceError> {
        self.poll();
        let target = Prefix { length: to.offset, crc32: to.crc32 };
        if to.offset < self.taken.length {
            self.rewind(target).map_err(failed(&self.facts.path))?;
        }
        while self.taken.length < to.offset {
            let step_end = to.offset.min((self.taken.length + 1).next_multiple_of(PROGRESS_BYTES));
            self.take_until(step_end)?;
            if self.taken.length < step_end {
                break;
            }
            if step_end.is_multiple_of(PROGRESS_BYTES) {
                let path = escaped(self.path().display());
                let total = to.offset;
                tracing::info!(%path, done = step_end, total, "verifying the bytes before the resume position");
            }
        }
        if self.taken.length < to.offset && self.is_truncated() {
            let why = "the compressed data is truncated; run again when the file is complete";
            return Err(failed(&self.facts.path)(std::io::Error::other(why)));
        }
        if self.taken != target {
            return Err(self.changed(*to));
        }
        let lacks_line = self.ends.last == Some(b'\r') && self.ends.count == to.lines + 1;
        // Only the position knows how many JSON objects precede it.
        if self.options.json_limit.is_some() && !lacks_line {
            self.set_lines(to.lines);
        }
        self.start_line().map(drop)
    }

    /// Moves back if the target's checksum, continued over the bytes in between, gives the current one. Otherwise it
    /// stays, and the caller reports the file as changed.
    fn rewind(&mut self, target: Prefix) -> std::io::Result<()> {
        let mut last = None;
        self.file.scan(target.length.saturating_sub(1)..target.length, |byte| last = byte.last().copied())?;
        let mut prefix = target;
        let mut between = LineEnds { count: 0, last };
        self.file.scan(target.length..self.taken.length, |chunk| {
            prefix.extend(chunk);
            between.extend(chunk);
        })?;
        if prefix == self.taken {
            self.ends = LineEnds { count: self.ends.count.saturating_sub(between.count), last };
            self.taken = target;
            self.buffer.clear();
            self.start = 0;
        }
        Ok(())
    }
}
