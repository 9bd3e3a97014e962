//! Reads the first rows of a file, and rejects a header that they contradict. A *preamble* is a table that
//! stands above the real one.

use super::Search;
use crate::{
    FileSourceError,
    csv::{
        infer::{self, Candidate},
        record::Records,
        size,
    },
};

pub(super) const SAMPLE_ROWS: usize = 20;
/// A preamble is recognized within this many rows.
const PREAMBLE_ROWS: usize = 100;
const MAX_SAMPLE_BYTES: u64 = 1024 * 1024;

/// The first rows as one delimiter splits them.
#[derive(Default)]
pub(super) struct Sample {
    pub(super) rows: Vec<Candidate>,
    /// Whether the last row is certainly the header.
    is_match: bool,
    /// Why the first row cannot be split.
    pub(super) error: Option<FileSourceError>,
}

impl Sample {
    /// The row that has the expected names.
    pub(super) fn header(&self) -> Option<&Candidate> {
        self.rows.last().filter(|_| self.is_match)
    }

    pub(super) fn first(&self) -> Option<&Candidate> {
        self.rows.first().filter(|_| self.error.is_none())
    }
}

impl Search<'_> {
    /// Reads until a row has the expected names. It must be wider than all rows above, which could otherwise be data.
    pub(super) fn sample(&mut self, delimiter: u8, trim: bool) -> Result<Sample, FileSourceError> {
        self.input.seek(&self.start)?;
        let mut records = Records::new(delimiter, self.settings.trim.unwrap_or(trim), self.settings.limits);
        let mut sample = Sample::default();
        let limit = if self.settings.skip_lines.is_some() { 1 } else { SAMPLE_ROWS };
        while !sample.is_match && !is_full(&sample.rows, limit) {
            let framed = match records.next(self.input) {
                Ok(Some(framed)) => framed,
                Err(error @ (FileSourceError::Io { .. } | FileSourceError::Changed { .. })) => return Err(error),
                Err(error) if sample.rows.is_empty() => return Ok(Sample { error: Some(error), ..sample }),
                // A malformed data row is reported when the job reaches it.
                Ok(None) | Err(_) => break,
            };
            // Without expected names, a row of empty names may be the real header.
            if records.is_blank() && self.expected.count() > 0 {
                continue;
            }
            let row = Candidate::of(&records, &framed, self.input.position());
            if sample.rows.is_empty() {
                self.check_width(&row)?;
                let misquoted =
                    framed.misquoted.map(|_| "text follows a closing quote; check the delimiter".to_owned());
                let why = framed.fault.map(|fault| fault.to_string()).or(misquoted);
                sample.error = why.map(|why| self.error(framed.line, &why));
            }
            // Two expected names identify the header, or one if only one is expected. `filled` counts cells with text.
            sample.is_match = self.expected.matches(&row.cells) >= self.expected.count().clamp(1, 2)
                && sample.rows.iter().all(|above| above.filled() < row.filled());
            sample.rows.push(row);
        }
        Ok(sample)
    }

    /// The first rows that are well formed.
    pub(super) fn rows(&mut self, delimiter: u8, limit: usize) -> Result<Vec<Candidate>, FileSourceError> {
        self.input.seek(&self.start)?;
        let mut records = Records::new(delimiter, self.settings.trim.unwrap_or(false), self.settings.limits);
        let mut rows = Vec::new();
        while !is_full(&rows, limit) && self.input.position().offset - self.start.offset < MAX_SAMPLE_BYTES {
            match records.next(self.input) {
                Ok(Some(framed)) if framed.fault.is_some() || framed.misquoted.is_some() => {}
                Ok(Some(framed)) => rows.push(Candidate::of(&records, &framed, self.input.position())),
                Err(error @ (FileSourceError::Io { .. } | FileSourceError::Changed { .. })) => return Err(error),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(rows)
    }

    /// Rejects a first row that looks like a title, unless `skip_lines` has selected it.
    pub(super) fn check_title(&self, rows: &[Candidate]) -> Result<(), FileSourceError> {
        let below =
            infer::line_below_preamble(rows, self.settings.infer_header).or_else(|| infer::line_below_title(rows));
        match (rows.first(), below) {
            (Some(first), Some(below)) if self.settings.skip_lines.is_none() => {
                Err(self.title_error(first.line, below))
            }
            _ => Ok(()),
        }
    }

    /// Rejects a header that is evidently data, or the start of a preamble above the real table.
    pub(super) fn check_table(&mut self, line: u64, delimiter: u8) -> Result<(), FileSourceError> {
        if self.settings.skip_lines.is_some() {
            return Ok(());
        }
        let mut rows = self.rows(delimiter, PREAMBLE_ROWS)?;
        rows.retain(|row| row.line >= line);
        if let Some(below) = infer::line_below_preamble(&rows, self.settings.infer_header) {
            return Err(self.title_error(line, below));
        }
        if self.settings.has_header.is_none() && infer::starts_with_data(&rows, self.settings.infer_header) {
            let why = "it looks like data; set has_header(false) or column_names if the file has no header, and \
                otherwise has_header(true)";
            return Err(self.error(line, why));
        }
        Ok(())
    }

    fn title_error(&self, line: u64, below: u64) -> FileSourceError {
        let why = format!(
            "it looks like a title; set skip_lines({}) if the header is in line {below}, or skip_lines(0) to use it",
            below - 1
        );
        self.error(line, &why)
    }
}

fn is_full(rows: &[Candidate], limit: usize) -> bool {
    rows.len() >= limit || size::is_sample_full(rows.iter().map(|row| row.cells.len()))
}
