//! The file connectors of Ratified: lines, JSON and CSV from one file, a directory or a bucket, and the file [`sink`].
//!
//! Jobs depend on the `ratified` crate, which has the sources in `ratified::job` and the sink in
//! `ratified::sinks::file`.
//!
//! The input is a regular text file that changes only by appends and rotation. A position carries the checksum of all
//! bytes before it, so a resumed job rereads them and stops if they differ. Records never depend on where reading
//! began.
#![cfg_attr(docsrs, feature(doc_cfg))]

// A folder imports only from the rows below its own, which `tests/tests/module_order` checks.
//
//   sink/        `FileSink`. It shares no code with the sources
//   batches/     CSV and JSON as batches of many rows
//   csv/         `CsvSource`: delimiters, headers, quoting and the types of cells
//   json/        `JsonLinesSource`
//   lines/       `LineSource`
//   sources/     `FileSource` and `DirectorySource`, which run the decoder of any format
//   directory/   Which file of a directory or a bucket is read next, and which ones are finished
//   rotation/    Where a log has gone after a rotation
//   records/     From text to records
//   bytes/       From a file on disk to UTF-8 text: compression, encodings, JSON arrays and line ends

mod batches;
mod bytes;
#[cfg(feature = "csv")]
mod csv;
mod directory;
mod error;
mod json;
mod lines;
mod position;
mod records;
mod rotation;
pub mod sink;
mod sources;
pub mod spi;
#[cfg(test)]
mod tests;

#[cfg(feature = "csv")]
pub use self::csv::{
    CsvSource,
    row::{BadRow, DEFAULT_MAX_RECORD_BYTES, DEFAULT_MAX_RECORD_LINES, Row, RowFault},
    rows::CsvRows,
};
pub use self::{
    batches::BatchFormat,
    bytes::{
        binary_format::{RowLayout, RowSummary},
        encoding::{TextEncoding, UnknownEncoding},
    },
    directory::{Bucket, BucketObject, DirectoryPosition, MAX_BUCKET_OBJECTS, OnRewrite},
    error::{BatchError, FileSourceError},
    json::{JsonLinesSource, parse_json_line},
    lines::{
        reader::{DEFAULT_MAX_LINE_BYTES, LineReader, RawLine},
        source::{BadLine, Line, LineFault, LineSource},
    },
    position::FilePosition,
    records::{
        path_columns::{FolderColumn, folder_columns},
        record::FileRecord,
    },
    sources::{directory::DirectorySource, file::FileSource, row_files::RowFile, survey::Survey},
};

/// How much of a bad line or row is kept: 64 KiB. Encoded as JSON, it still fits the sinks' default record limits.
pub const MAX_BAD_BYTES: usize = 64 * 1024;
