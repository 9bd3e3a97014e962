//! The interface of a format's decoder, and the loop that collects the records of one read from it.

use std::sync::Arc;

use ratified_runtime::{author::escaped, spi::BlockFormat};

use super::record::FileRecord;
use crate::{bytes::input::Input, error::FileSourceError, position::FilePosition};

/// What one call of a decoder may return.
pub(crate) struct Demand<'a, T> {
    pub(crate) records: usize,
    /// Whether a record may hold several rows.
    pub(crate) is_batched: bool,
    /// The sink's encoder. If it is set, the call may [encode](FileRecord::into_read) its records with it: all or none.
    pub(crate) format: Option<&'a BlockFormat<FileRecord<T>>>,
}

impl<T> Clone for Demand<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Demand<'_, T> {}

impl<T> Demand<'_, T> {
    pub(crate) const fn rows(records: usize) -> Self {
        Self { records, is_batched: false, format: None }
    }
}

impl<T: Send + 'static> Demand<'_, T> {
    /// Reads a job's next records like [`fill`], and stops at text that needs a declared encoding.
    pub(crate) fn fill(
        self,
        decoder: &mut Decoder<T>,
        start: FilePosition,
    ) -> Result<(Vec<FileRecord<T>>, FilePosition), FileSourceError> {
        let (records, end) = match self.format {
            // One call, so that all records are encoded or none is.
            Some(_) => fill(decoder, start, 1, |decoder, _, out| decoder.decode(self, out))?,
            None => fill(decoder, start, self.records, |decoder, records, out| {
                decoder.decode(Self { records, ..self }, out)
            })?,
        };
        // A header that needs a declared encoding stops the job, unless the job has already committed rows below it.
        if let Some(header) = decoder.input().malformed_header.filter(|header| start.offset <= header.end) {
            return Err(FileSourceError::Encoding { path: decoder.input().path().to_owned(), line: header.line });
        }
        records.iter().try_for_each(FileRecord::check_encoding)?;
        Ok((records, end))
    }
}

/// Like [`fill`], with one row in each record. For text that a job has read before, so nothing in it stops the job.
pub(super) fn reread<T: Send, D: Decode<T> + ?Sized>(
    decoder: &mut D,
    start: FilePosition,
    max_records: usize,
) -> Result<(Vec<FileRecord<T>>, FilePosition), FileSourceError> {
    decoder.input().is_rereading = true;
    let read = fill(decoder, start, max_records, |decoder, max, out| decoder.decode(Demand::rows(max), out));
    decoder.input().is_rereading = false;
    read
}

pub(crate) trait Decode<T>: Reader {
    /// Appends at least one record and stops directly after the last. Appends none at the end of the file.
    fn decode(&mut self, demand: Demand<'_, T>, out: &mut Vec<FileRecord<T>>) -> Result<(), FileSourceError>
    where
        T: Send;

    /// Whether records can be read only after the start of their file, which has their names or their delimiter.
    fn has_header(&self) -> bool {
        false
    }

    /// Whether that start has not been written yet.
    fn lacks_header(&self) -> bool {
        false
    }

    /// Moves to a position. If that follows half a line that was unreadable and has since been completed, moves to the
    /// start of that line: only a dead letter was written for it.
    fn resume(&mut self, to: &FilePosition) -> Result<(), FileSourceError>
    where
        T: Send,
    {
        let grown = match self.input().seek(to) {
            Err(grown @ FileSourceError::Grown { .. }) => grown,
            result => return result, // Only `Grown` means that a last line without a line end has been extended.
        };
        let mut at = FilePosition::default();
        let mut unreadable_start = None;
        self.input().seek(&at)?;
        let previous_end = self.input().end_at(Some(to.offset));
        while let (records, end) = reread(self, at, 1)?
            && let Some(record) = records.first()
        {
            unreadable_start = record.value().is_none().then_some(at);
            at = end;
        }
        self.input().end_at(previous_end);
        // The input has noted where the half line ended, and would otherwise cut the completed line there again.
        self.input().forget_early_ends();
        match unreadable_start {
            Some(line_start) if at.offset == to.offset => self.input().seek(&line_start),
            _ => Err(grown),
        }
    }
}

/// The first records before `end`, from a decoder that has just been opened. Fails unless the file matches `end`.
pub(crate) fn first_records<T: Send + 'static>(
    mut decoder: Decoder<T>,
    end: &FilePosition,
    max_records: usize,
) -> Result<Vec<FileRecord<T>>, FileSourceError> {
    let start = decoder.input().position();
    decoder.input().seek(end)?;
    decoder.input().seek(&start)?;
    decoder.input().end_at(Some(end.offset));
    // Only a record shows which columns its type requires.
    let (mut records, _) = reread(&mut *decoder, start, max_records.max(1))?;
    records.truncate(max_records);
    Ok(records)
}

/// A preview checks the record type before a job starts, so it fails only for a column that the type requires. The
/// job's own read reports any other error.
pub(crate) fn keep_column_error<R>(preview: Result<Vec<R>, FileSourceError>) -> Result<Vec<R>, FileSourceError> {
    preview.or_else(|error| if matches!(error, FileSourceError::Column { .. }) { Err(error) } else { Ok(Vec::new()) })
}

pub(crate) type Decoder<T> = Box<dyn Decode<T>>;

/// Creates the decoder for a file that has just been opened.
pub(crate) type Format<T> = Arc<dyn Fn(Input) -> Result<Decoder<T>, FileSourceError> + Send + Sync>;

impl<T: 'static> Reader for Decoder<T> {
    fn input(&mut self) -> &mut Input {
        (**self).input()
    }

    fn max_lines(&self) -> usize {
        (**self).max_lines()
    }
}

/// A read ends early after this much input, so that long records do not multiply memory use.
const MAX_READ_BYTES: u64 = 1024 * 1024;

pub(crate) trait Reader: Send + 'static {
    fn input(&mut self) -> &mut Input;

    /// The most lines of one read, for a format whose records can be much larger than their text.
    fn max_lines(&self) -> usize {
        usize::MAX
    }
}

/// Reads records, and returns the position after the last. Each `step` appends up to the given number of records and
/// stops directly after the last; it appends none at the end of the file.
pub(crate) fn fill<R: Reader + ?Sized, T>(
    reader: &mut R,
    start: FilePosition,
    max_records: usize,
    step: impl Fn(&mut R, usize, &mut Vec<T>) -> Result<(), FileSourceError>,
) -> Result<(Vec<T>, FilePosition), FileSourceError> {
    let mut records = Vec::with_capacity(max_records.min(4096));
    let mut position = start;
    reader.input().poll(); // Allows reading past the end of the file as it was last seen.
    let decoded_before = reader.input().decoded_bytes; // The size of a binary file's rows in memory.
    while records.len() < max_records {
        let before = records.len();
        let decoded = reader.input().decoded_bytes.saturating_sub(decoded_before);
        let has_max_bytes = position.offset.abs_diff(start.offset) + decoded >= MAX_READ_BYTES;
        let has_max_lines = before > 0 && position.lines.abs_diff(start.lines) >= reader.max_lines() as u64;
        if has_max_bytes || has_max_lines {
            break;
        }
        step(reader, max_records - before, &mut records)?;
        if records.len() == before {
            break;
        }
        let input = reader.input();
        position = input.position();
        if input.may_be_cut() {
            let path = escaped(input.path().display());
            tracing::warn!(%path, line = position.lines, "the last line has no line end and is taken as complete; set \
                require_line_end for files that are still being written");
        }
    }
    Ok((records, position))
}
