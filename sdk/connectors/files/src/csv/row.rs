//! A row as the source returns it, and why a row can be bad.

use thiserror::Error;

use crate::position::FilePosition;

/// The default size limit of a CSV record: 1 MiB.
pub const DEFAULT_MAX_RECORD_BYTES: usize = 1024 * 1024;

/// The default line limit of a CSV record. No record within the default size limit reaches it.
pub const DEFAULT_MAX_RECORD_LINES: u64 = 1024 * 1024;

/// A parsed CSV row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row<T> {
    /// The number of the row's first line in the file, starting at 1.
    pub line: u64,
    /// The deserialized fields.
    pub value: T,
    /// The position after this row. A source that groups rows uses the end of its last complete group as its position.
    pub end: FilePosition,
}

/// A row that cannot be parsed. The transform decides what to do with it, usually writing a dead letter.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("line {line} ({length} bytes): {fault}")]
pub struct BadRow {
    /// The number of the row's first line in the file, starting at 1.
    pub line: u64,
    /// The cause.
    pub fault: RowFault,
    /// The fields, or the raw line if it cannot be split. Invalid UTF-8 is replaced, and the total is truncated to
    /// [`MAX_BAD_BYTES`](crate::MAX_BAD_BYTES).
    pub fields: Vec<String>,
    /// The full length in bytes.
    pub length: u64,
    /// The position after this row; see [`Row::end`].
    pub end: FilePosition,
}

/// The cause of a [`BadRow`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RowFault {
    /// The row has more or fewer fields than the header.
    #[error("the row has {found} fields but the header has {expected}")]
    Fields {
        /// The number of fields in the header.
        expected: usize,
        /// The number of fields in the row.
        found: usize,
    },
    /// A field is not UTF-8.
    #[error("column {} is not UTF-8; convert the file to UTF-8", field.saturating_add(1))]
    NotUtf8 {
        /// The field's index, starting at 0.
        field: usize,
    },
    /// A value does not fit its type, or is quoted incorrectly.
    #[error("{why}")]
    Invalid {
        /// The column name, the value and the cause.
        why: String,
    },
    /// A line exceeds the size limit and cannot contain the start of a multi-line field.
    #[error("the row exceeds {limit} bytes; raise max_record_bytes")]
    TooLong {
        /// The limit in bytes.
        limit: usize,
    },
    /// A quote is still open at the end of the line. Only reported with `max_record_lines(1)`.
    #[error("a quote is not closed on this line; close it, or raise max_record_lines from {lines}")]
    OpenQuote {
        /// The record limit in bytes.
        bytes: usize,
        /// The record limit in lines.
        lines: u64,
    },
}
