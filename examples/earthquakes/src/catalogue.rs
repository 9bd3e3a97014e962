//! Reads a catalogue of earthquakes line by line. It is replayable: the same position always yields the same rows.

use std::path::{Path, PathBuf};

use ratified::job::{FilePosition, FileSourceError, LineReader, RawLine};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{
    enrich::EnrichedEvent,
    event::{Event, HEADER},
    layout::{Layout, is_title},
    order::Order,
    reject::{Fault, Reject},
};

/// The maximum length of a line. A longer line is rejected, and only its start is kept.
const MAX_LINE_BYTES: usize = 16 * 1024;
/// The maximum number of characters of an invalid header that an error quotes.
const MAX_QUOTED_CHARS: usize = 200;
/// The maximum number of lines above the header, such as a report's title.
const MAX_TITLE_LINES: u64 = 20;
/// The maximum number of lines in a catalogue. It bounds the memory for detecting duplicate ids.
const MAX_LINES: u64 = 5_000_000;

/// Counts of the lines read so far. Every line is accounted for: `lines` is the sum of the other three.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tally {
    /// The lines read, excluding the header.
    pub lines: u64,
    /// The lines that became enriched events.
    pub kept: u64,
    /// The valid lines whose magnitude is too low for the output.
    pub filtered: u64,
    /// The rejected lines.
    pub rejected: u64,
}

/// A position in a catalogue. The job commits it together with the output.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Position {
    /// The counts of the lines before this position.
    pub tally: Tally,
    /// The file offset, with a checksum of all earlier bytes. The checksum detects a catalogue that has changed.
    pub file: FilePosition,
}

/// The result of processing one line.
#[derive(Debug, Clone, PartialEq)]
pub enum Row {
    /// A valid event for the output.
    Kept(Box<EnrichedEvent>),
    /// A valid event whose magnitude is too low for the output.
    Filtered,
    /// An invalid line, with the reason.
    Rejected(Reject),
}

/// Why a catalogue cannot be read. No line is skipped, so the input must be fixed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CatalogueError {
    /// The file cannot be read.
    #[error(transparent)]
    File(#[from] FileSourceError),
    /// The file has no header with the columns of [`HEADER`].
    #[error("{}: the first line is {found:?}, but a catalogue needs the columns {HEADER:?}", path.display())]
    Header {
        /// The catalogue's path.
        path: PathBuf,
        /// The start of the first line. The message escapes its invisible characters.
        found: String,
    },
    /// The committed part of the file has changed.
    #[error("{}: the first {lines} lines changed after they were committed; restore the file, or start over with a \
        fresh --output and --data-dir", path.display())]
    Changed {
        /// The catalogue's path.
        path: PathBuf,
        /// The number of committed lines.
        lines: u64,
    },
    /// The file has too many lines to keep all its ids in memory.
    #[error("{}: more than {MAX_LINES} lines; split the catalogue", path.display())]
    TooManyLines {
        /// The catalogue's path.
        path: PathBuf,
    },
}

/// A catalogue that is being read.
#[derive(Debug)]
pub struct Catalogue {
    path: PathBuf,
    lines: LineReader,
    layout: Layout,
    order: Order,
    tally: Tally,
}

impl Catalogue {
    /// Opens a catalogue at its first row.
    ///
    /// # Errors
    /// See [`CatalogueError`].
    pub fn open(path: &Path) -> Result<Self, CatalogueError> {
        let mut lines = LineReader::open(path, &FilePosition::default(), MAX_LINE_BYTES)?;
        let mut first = None;
        while let Some(line) = lines.next_line()? {
            let text = String::from_utf8_lossy(&line.bytes);
            if let Some(layout) = Layout::of(&text) {
                return Ok(Self {
                    path: path.to_owned(),
                    lines,
                    layout,
                    order: Order::default(),
                    tally: Tally::default(),
                });
            }
            first.get_or_insert_with(|| text.chars().take(MAX_QUOTED_CHARS).collect());
            if line.number > MAX_TITLE_LINES || !is_title(&line.bytes) {
                break;
            }
        }
        Err(CatalogueError::Header { path: path.to_owned(), found: first.unwrap_or_default() })
    }

    /// Opens a catalogue at `position`.
    ///
    /// The earlier lines are read and validated again, because the checks for duplicate ids and ascending times depend
    /// on them.
    ///
    /// # Errors
    /// See [`CatalogueError`].
    pub fn resume(path: &Path, position: &Position) -> Result<Self, CatalogueError> {
        let mut catalogue = Self::open(path)?;
        while catalogue.tally.lines < position.tally.lines && catalogue.next_row()?.is_some() {}
        // The checksum identifies the file. Comparing positions would reject a line end that was added later.
        let lines = LineReader::open(path, &position.file, MAX_LINE_BYTES).map_err(|error| match error {
            FileSourceError::Changed { path, .. } => CatalogueError::Changed { path, lines: position.tally.lines },
            error => error.into(),
        })?;
        Ok(Self { lines, tally: position.tally, ..catalogue })
    }

    /// Returns the position after the last line that was read.
    pub fn position(&self) -> Position {
        Position { tally: self.tally, file: self.lines.position() }
    }

    /// Processes the next line. Returns `None` at the end of the file.
    ///
    /// # Errors
    /// See [`CatalogueError`].
    pub fn next_row(&mut self) -> Result<Option<Row>, CatalogueError> {
        let Some(line) = self.lines.next_line()? else { return Ok(None) };
        let tally = &mut self.tally;
        if tally.lines == MAX_LINES {
            return Err(CatalogueError::TooManyLines { path: self.path.clone() });
        }
        tally.lines += 1;
        let row = match validate_line(&self.layout, &mut self.order, line) {
            Ok(Some(event)) => {
                tally.kept += 1;
                Row::Kept(Box::new(event))
            }
            Ok(None) => {
                tally.filtered += 1;
                Row::Filtered
            }
            Err(reject) => {
                tally.rejected += 1;
                Row::Rejected(reject)
            }
        };
        Ok(Some(row))
    }
}

/// Validates and enriches one line. Returns `None` for a valid event whose magnitude is too low.
fn validate_line(layout: &Layout, order: &mut Order, line: RawLine) -> Result<Option<EnrichedEvent>, Reject> {
    let RawLine { number, bytes, is_whole, .. } = line;
    let reject = |fault, line: &[u8]| Reject { line: number, fault, text: String::from_utf8_lossy(line).into_owned() };
    if !is_whole {
        return Err(reject(Fault::TooLong { limit: MAX_LINE_BYTES }, bytes.get(..80).unwrap_or(&bytes)));
    }
    let event = Event::parse_with(layout, &bytes).map_err(|fault| reject(fault, &bytes))?;
    order.admit(number, &event).map_err(|fault| reject(fault, &bytes))?;
    Ok(EnrichedEvent::from_event(event))
}

#[cfg(test)]
#[path = "catalogue_tests.rs"]
mod tests;
