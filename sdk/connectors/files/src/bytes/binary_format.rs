//! How the files of a binary format, such as Parquet, are identified.

use std::{fs::File, io};

/// Identifies the files of a format. Both functions block.
#[derive(Debug)]
pub struct RowLayout {
    /// With `true`, returns `None` instead of an error for a file that is still being written.
    pub summarize: fn(&File, bool) -> io::Result<Option<RowSummary>>,
    /// A checksum of the values in the first row, followed by those that it would have had with fewer columns.
    pub first_row: fn(&File) -> Option<Vec<u32>>,
}

/// What a file's metadata says.
#[derive(Debug, Clone, Copy)]
pub struct RowSummary {
    /// The number of rows.
    pub rows: u64,
    /// The checksum of the metadata.
    pub checksum: u32,
}
