//! Records as rows: the text format of COPY.

use std::fmt::{self, Write as _};

use ratified_runtime::Cause;

use super::text::{self, NulError};

/// A record that becomes a row of one of the sink's tables.
pub trait PgRecord: Send + 'static {
    /// The index of the target in the sink's list of tables. Default: 0.
    fn table(&self) -> usize {
        0
    }

    /// Writes one value per column, in order. May be called more than once for a record.
    ///
    /// # Errors
    /// An error rejects the record.
    fn fill(&self, row: &mut CopyRow<'_>) -> Result<(), Cause>;
}

/// Builds a row column by column. The server parses each value's text as the column's type.
#[derive(Debug)]
pub struct CopyRow<'a> {
    out: &'a mut Vec<u8>,
    filled: usize,
    error: Option<RowError>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum RowError {
    #[error(transparent)]
    Nul(NulError),
    #[error("the Display implementation of a value returned an error")]
    Display,
    #[error("a row fills {filled} columns, not {columns}")]
    Width { filled: usize, columns: usize },
}

impl<'a> CopyRow<'a> {
    pub(super) fn new(out: &'a mut Vec<u8>) -> Self {
        Self { out, filled: 0, error: None }
    }

    /// Appends a string.
    pub fn text(&mut self, text: &str) -> &mut Self {
        self.separate();
        self.escape(text.as_bytes());
        self
    }

    /// Appends a value's `Display` text, such as a number, UUID or timestamp.
    pub fn value(&mut self, value: impl fmt::Display) -> &mut Self {
        self.separate();
        if write!(Escaped(self), "{value}").is_err() {
            self.error = Some(RowError::Display);
        }
        self
    }

    /// Bytes, for a column of type `bytea`.
    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.separate();
        text::hex(bytes, self.out);
        self
    }

    /// Appends NULL.
    pub fn null(&mut self) -> &mut Self {
        self.separate();
        self.out.extend_from_slice(text::NULL);
        self
    }

    /// Appends a value's `Display` text, or NULL.
    pub fn optional(&mut self, value: Option<impl fmt::Display>) -> &mut Self {
        match value {
            Some(value) => self.value(value),
            None => self.null(),
        }
    }

    pub(super) fn end(self, columns: usize) -> Result<(), RowError> {
        match self.error {
            Some(error) => Err(error),
            None if self.filled != columns => Err(RowError::Width { filled: self.filled, columns }),
            None => Ok(()),
        }
    }

    fn separate(&mut self) {
        if self.filled > 0 {
            self.out.push(b'\t');
        }
        self.filled += 1;
    }

    fn escape(&mut self, text: &[u8]) {
        if let Err(error) = text::escape(text, self.out) {
            self.error = Some(RowError::Nul(error));
        }
    }
}

struct Escaped<'r, 'a>(&'r mut CopyRow<'a>);

impl fmt::Write for Escaped<'_, '_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.escape(text.as_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ratified_files::{DEFAULT_MAX_LINE_BYTES, MAX_BAD_BYTES};

    use super::*;
    use crate::DEFAULT_MAX_ROW_BYTES;

    fn row(fill: impl FnOnce(&mut CopyRow<'_>), columns: usize) -> Result<String, String> {
        let mut out = Vec::new();
        let mut row = CopyRow::new(&mut out);
        fill(&mut row);
        row.end(columns).map_err(|error| error.to_string())?;
        Ok(String::from_utf8(out).unwrap() + "\n")
    }

    #[test]
    fn values_are_separated_and_escaped() {
        let fill = |row: &mut CopyRow<'_>| {
            row.text("a\tb\nc\r\\d")
                .value(-7)
                .null()
                .optional(Some(1.5))
                .optional(None::<u8>)
                .bytes(&[0, 255])
                .text("");
        };
        assert_eq!(row(fill, 7).unwrap(), "a\\tb\\nc\\r\\\\d\t-7\t\\N\t1.5\t\\N\t\\\\x00ff\t\n");
    }

    #[test]
    fn whatever_a_file_source_reads_fits_by_default() {
        let longest = |text: &str, kept: &[u8]| row(|row| _ = row.text(text).bytes(kept), 2).unwrap().len();
        assert!(longest(&"\\".repeat(DEFAULT_MAX_LINE_BYTES), b"") <= DEFAULT_MAX_ROW_BYTES);
        assert!(longest(&"\\".repeat(MAX_BAD_BYTES), &[255; MAX_BAD_BYTES]) <= DEFAULT_MAX_ROW_BYTES);
    }

    #[test]
    fn a_text_that_looks_like_a_copy_marker_is_escaped() {
        let fill = |row: &mut CopyRow<'_>| {
            row.text("\\.").text("\\N");
        };
        assert_eq!(row(fill, 2).unwrap(), "\\\\.\t\\\\N\n");
    }

    #[test]
    fn a_row_with_too_few_or_too_many_values_or_a_nul_is_rejected() {
        assert_eq!(row(|row| _ = row.value(1), 2).unwrap_err(), "a row fills 1 columns, not 2");
        assert_eq!(row(|row| _ = row.value(1).null(), 1).unwrap_err(), "a row fills 2 columns, not 1");
        let error = row(|row| _ = row.text("a\0b"), 1).unwrap_err();
        assert_eq!(error, "a text has a NUL character, which PostgreSQL cannot hold");
    }
}
