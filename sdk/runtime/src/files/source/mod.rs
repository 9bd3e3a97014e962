//! File sources: lines, JSON Lines and CSV, from one file, a directory or a bucket.
//!
//! The input is a regular text file that changes only by appends and rotation. A position carries the checksum of all bytes before it,
//! so a resumed job rereads them and stops if they differ. Records never depend on where reading began.

mod batches;
mod blocks;
mod content;
#[cfg(feature = "csv")]
pub(crate) mod csv;
mod cursor;
mod decoded;
mod directory;
mod encoding;
mod error;
mod facts;
mod format;
mod generations;
#[cfg(feature = "gzip")]
mod gzip;
mod input;
mod json;
mod json_array;
mod json_batches;
mod json_columns;
mod json_objects;
mod letter;
mod line_source;
mod lines;
mod log;
mod path_columns;
mod position;
mod record;
mod relocate;
mod replaced;
mod rotated;
mod row_index;
mod rows;
mod run;
mod scratch;
mod survey;
mod tail;
#[cfg(test)]
mod tests;
mod text_columns;
mod thread;
mod typed;
mod watched;
mod writers;

pub use self::{
    batches::{BatchError, BatchFormat},
    directory::{Bucket, BucketObject, DirectoryPosition, DirectorySource, MAX_BUCKET_OBJECTS, OnRewrite},
    encoding::{TextEncoding, UnknownEncoding},
    error::FileSourceError,
    json::{JsonLinesSource, parse_json_line},
    line_source::{BadLine, Line, LineFault, LineSource},
    lines::{DEFAULT_MAX_LINE_BYTES, LineReader, RawLine},
    path_columns::{FolderColumn, folder_columns},
    position::FilePosition,
    record::FileRecord,
    rows::{RowFile, RowLayout, RowSummary},
    survey::Survey,
    typed::FileSource,
};

/// How much of a bad line or row is kept: 64 KiB. Encoded as JSON, it still fits the sinks' default record limits.
pub const MAX_BAD_BYTES: usize = 64 * 1024;
