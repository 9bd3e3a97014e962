//! File sources: lines, JSON Lines and CSV with a header, from one file or a directory.
//!
//! The input is a regular UTF-8 file that changes only by appends. A position carries the checksum of all bytes before it,
//! so a resumed job rereads them and stops if they differ. Records never depend on where reading began.

mod compressed;
mod content;
#[cfg(feature = "csv")]
pub(crate) mod csv;
mod cursor;
mod directory;
mod error;
mod format;
mod input;
mod json;
mod letter;
mod line_source;
mod lines;
mod position;
mod record;
mod relocate;
mod run;
#[cfg(test)]
mod tests;
mod thread;
mod typed;
mod watched;

pub use self::{
    directory::{DirectoryPosition, DirectorySource},
    error::FileSourceError,
    json::JsonLinesSource,
    line_source::{BadLine, Line, LineFault, LineSource},
    lines::{DEFAULT_MAX_LINE_BYTES, LineReader, RawLine},
    position::FilePosition,
    record::FileRecord,
    typed::FileSource,
};

/// How much of a bad line or row is kept: 64 KiB. Encoded as JSON, it still fits the sinks' default record limits.
pub const MAX_BAD_BYTES: usize = 64 * 1024;
