//! Rejected lines: the possible reasons, and the format of the rejects files.

use thiserror::Error;

use super::csv_row;

/// The columns of a reject row.
pub const REJECT_COLUMNS: &str = "line,fault,detail,text";

/// Why a line is rejected.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Fault {
    /// The line is not UTF-8.
    #[error("the line is not UTF-8")]
    NotUtf8,
    /// The line exceeds the length limit.
    #[error("the line is longer than {limit} bytes")]
    TooLong {
        /// The limit in bytes.
        limit: usize,
    },
    /// A quote is opened and never closed.
    #[error("a quote is not closed")]
    OpenQuote,
    /// The line has too few or too many columns.
    #[error("the column count {found} differs from the header")]
    ColumnCount {
        /// The number of columns in the line.
        found: usize,
    },
    /// The id is empty.
    #[error("the id is empty")]
    NoId,
    /// A numeric column does not hold a number.
    #[error("{column} is not a number: {text:?}")]
    NotANumber {
        /// The column's name.
        column: &'static str,
        /// The column's value.
        text: String,
    },
    /// A number is outside its column's valid range.
    #[error("{column} is out of range: {text}")]
    OutOfRange {
        /// The column's name.
        column: &'static str,
        /// The column's value.
        text: String,
    },
    /// An earlier line has the same id.
    #[error("{id} was on line {first_line} already")]
    DuplicateId {
        /// The id.
        id: String,
        /// The number of that earlier line.
        first_line: u64,
    },
    /// The event is not later than the previous accepted event.
    #[error("{time_ms} is not after {previous_ms}")]
    TimeGoesBack {
        /// The event's time.
        time_ms: i64,
        /// The previous event's time.
        previous_ms: i64,
    },
}

impl Fault {
    pub(super) fn not_a_number(column: &'static str, text: &str) -> Self {
        Self::NotANumber { column, text: text.to_owned() }
    }

    pub(super) fn out_of_range(column: &'static str, text: &str) -> Self {
        Self::OutOfRange { column, text: text.to_owned() }
    }

    /// Returns a short, machine-readable name for the kind of fault.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::NotUtf8 => "not-utf8",
            Self::TooLong { .. } => "too-long",
            Self::OpenQuote => "open-quote",
            Self::ColumnCount { .. } => "column-count",
            Self::NoId => "no-id",
            Self::NotANumber { .. } => "not-a-number",
            Self::OutOfRange { .. } => "out-of-range",
            Self::DuplicateId { .. } => "duplicate-id",
            Self::TimeGoesBack { .. } => "time-goes-back",
        }
    }
}

/// A rejected line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reject {
    /// The line number in the catalogue. The header is line 1.
    pub line: u64,
    /// The reason for the rejection.
    pub fault: Fault,
    /// The line's text, with invalid UTF-8 replaced.
    pub text: String,
}

impl Reject {
    /// Formats the rejected line as a CSV row with the [`REJECT_COLUMNS`].
    pub fn to_csv(&self) -> String {
        csv_row([self.line.to_string().as_str(), self.fault.kind(), &self.fault.to_string(), &self.text])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reject_row_has_the_line_number_the_fault_and_the_original_text() {
        let reject =
            Reject { line: 17, fault: Fault::not_a_number("mag", "strong"), text: r#"1,x,strong,"a, b""#.to_owned() };
        let row = "17,not-a-number,\"mag is not a number: \"\"strong\"\"\",\"1,x,strong,\"\"a, b\"\"\"\n";
        assert_eq!(reject.to_csv(), row);
    }
}
