//! The options with which a file is read.

use std::time::Duration;

use crate::bytes::{binary_format::RowLayout, encoding::TextEncoding, json_array::Arrays};

/// How a file is decoded, and how its end is treated.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReadOptions {
    pub(crate) follow: bool,
    pub(crate) require_line_end: bool,
    /// How long the file must be unchanged before a last line without a line end is a record.
    pub(crate) settle: Duration,
    /// Set by a directory source, which opens a file again if it has grown. An incomplete line is then not an error.
    pub(crate) is_revisited: bool,
    pub(crate) encoding: Option<TextEncoding>,
    pub(crate) arrays: Arrays,
    /// Set for JSON, whose objects may share a line or span lines. It is the limit of an object's length.
    pub(crate) json_limit: Option<usize>,
    /// The line that `skip` passes. It is a dead letter, even if it opens a CSV quote or starts broken JSON.
    pub(crate) passed_line: Option<u64>,
    /// The checksum of the CSV columns with which the job has read this file so far, if it has stored that.
    pub(crate) known_columns: Option<u32>,
    /// Set for a binary file.
    pub(crate) binary: Option<&'static RowLayout>,
}
