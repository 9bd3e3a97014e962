//! Errors that stop a file source.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ratified_runtime::{Cause, spi::CauseExt as _};
use thiserror::Error;

use crate::position::FilePosition;

pub(crate) type Result<T, E = FileSourceError> = std::result::Result<T, E>;

const REMOVED: &str = "the file was removed or renamed before it was read to its end";

/// Why a file source stopped. No record was skipped: the next run resumes from the last commit.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum FileSourceError {
    /// The file cannot be opened or read.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: Arc<io::Error>,
    },
    /// The path is a pipe, a device or a directory.
    #[error("{}: not a regular file, so it cannot be replayed after a restart; save the input to a file first{}",
        path.display(), if path.is_dir() { ", or use DirectorySource" } else { "" })]
    NotAFile {
        /// The path.
        path: PathBuf,
    },
    /// The file starts with the signature of another format or encoding.
    #[error("{}: this is {found}, not UTF-8 text; {advice}", path.display())]
    NotText {
        /// The file.
        path: PathBuf,
        /// The detected format.
        found: &'static str,
        /// How to convert it.
        advice: &'static str,
    },
    /// A line is malformed, and the source declares no encoding.
    #[error("{}: line {line} is not UTF-8 text; set encoding to the file's encoding, such as windows-1252, or \
        convert the file with iconv. If only some lines are damaged, set encoding to UTF-8, which makes them dead \
        letters", path.display())]
    #[non_exhaustive]
    Encoding {
        /// The file.
        path: PathBuf,
        /// The record's first line.
        line: u64,
    },
    /// The file was edited, truncated or replaced, during a run or between runs.
    #[error("{}: the file changed after its first {} bytes ({} lines) were read, and only appends are allowed",
        path.display(), at.offset, at.lines)]
    Changed {
        /// The file.
        path: PathBuf,
        /// How far it had been read.
        at: FilePosition,
    },
    /// A last line without a line end was read as a record, and has since been extended.
    #[error("{}: the last line was read without a line end and now continues at byte {offset}, so an incomplete record \
        may have been committed; correct it in the sink, and set follow(true) or require_line_end(true) to prevent \
        this", path.display())]
    Grown {
        /// The file.
        path: PathBuf,
        /// The number of bytes that had been read.
        offset: u64,
    },
    /// The file grew during the run and ends in the middle of a line.
    #[error("{}: the file is still being written and its last line has no line end; run again when it is complete, or \
        set follow(true) or require_line_end(true)", path.display())]
    StillWritten {
        /// The file.
        path: PathBuf,
    },
    /// The header lacks a required column.
    #[error("{}: the header has no column {column:?}; it has {found}. Fix the header, or set rename_column, delimiter \
        or skip_lines. If the file has no header, set has_header(false)", path.display())]
    Column {
        /// The file.
        path: PathBuf,
        /// The missing column.
        column: String,
        /// The header's first columns, with invisible characters escaped.
        found: String,
    },
    /// The header is malformed or ambiguous.
    #[error("{}: cannot use the header in line {line}: {why}", path.display())]
    Header {
        /// The file.
        path: PathBuf,
        /// The header's line number.
        line: u64,
        /// The cause and the remedy.
        why: String,
    },
    /// A CSV record with quotes exceeds the size limit, so the start of the next record is unknown.
    #[error("{}: the record that starts in line {line} exceeds {limit} bytes; check it for an unclosed quote, or raise \
        max_record_bytes", path.display())]
    RecordTooLong {
        /// The file.
        path: PathBuf,
        /// The record's first line.
        line: u64,
        /// The limit in bytes.
        limit: usize,
    },
    /// A JSON document exceeds the size limit, and is not one line among others.
    #[error("{}: the JSON document in line {line} exceeds {limit} bytes; raise max_line_bytes, or check it for an \
        unclosed brace or quote", path.display())]
    #[non_exhaustive]
    DocumentTooLong {
        /// The file.
        path: PathBuf,
        /// The document's number, since each counts as a line.
        line: u64,
        /// The limit in bytes.
        limit: usize,
    },
    /// A JSON object that spans or shares lines is invalid, so the start of the next record is unknown.
    #[error("{}: the JSON that starts in line {line}, after {offset} bytes, is broken and spans or shares lines, so \
        its end is unknown; correct it, or use `skip`. Each earlier object counts as one line", path.display())]
    #[non_exhaustive]
    BrokenJson {
        /// The file.
        path: PathBuf,
        /// The object's number, since each counts as a line.
        line: u64,
        /// The length of the UTF-8 text before the object.
        offset: u64,
    },
    /// A CSV record exceeds the line limit.
    #[error("{}: the record that starts in line {line} exceeds {limit} lines; check it for an unclosed quote, or raise \
        max_record_lines", path.display())]
    TooManyLines {
        /// The file.
        path: PathBuf,
        /// The record's first line.
        line: u64,
        /// The limit in lines.
        limit: u64,
    },
    /// An unmatched quote would merge several CSV rows into one.
    #[error("{}: the record that starts in line {line} has an unmatched quote; close or remove it. If quotes are \
        written as \\\", set escape(b'\\\\'). If no field contains line breaks, max_record_lines(1) reports such lines \
        as bad rows", path.display())]
    StrayQuote {
        /// The file.
        path: PathBuf,
        /// The record's first line.
        line: u64,
    },
    /// A file of a directory was overwritten with other content after it was read.
    #[error("{}: the file changed after {lines} lines were read, and only appends are allowed. If it was truncated, \
        any lines after those are lost. Restore it, give it a new name to read it from the start, or set \
        on_rewrite(OnRewrite::ReadAgain) if each version is a new delivery", path.display())]
    #[non_exhaustive]
    Replaced {
        /// The file.
        path: PathBuf,
        /// The number of lines that had been read.
        lines: u64,
    },
    /// A file of a directory was replaced by one with some of the same records, which may or may not be new.
    #[error("{}: the file was replaced after {lines} lines were read, by one that has some of the same records. If all \
        its records are new, give it a new name or set on_rewrite(OnRewrite::ReadAgain). If it is a longer copy, set \
        on_rewrite(OnRewrite::Resume). If it was edited, restore it, and deliver added records under a new name. To \
        correct loaded records, follow the reload in the runbook, which needs all earlier files", path.display())]
    #[non_exhaustive]
    Redelivered {
        /// The file.
        path: PathBuf,
        /// The number of lines that had been read.
        lines: u64,
    },
    /// A file of a directory has the same content as one that was read.
    #[error("{}: its {lines} lines are a copy of a file that was already read. Remove it, or set \
        on_rewrite(OnRewrite::ReadAgain) if equal files are separate deliveries", path.display())]
    #[non_exhaustive]
    Copied {
        /// The file.
        path: PathBuf,
        /// Its number of lines.
        lines: u64,
    },
    /// A partly read file of a directory is gone.
    #[error("{}: {REMOVED}; restore it if you can", path.display())]
    #[non_exhaustive]
    Removed {
        /// The file.
        path: PathBuf,
    },
    /// A directory source cannot read or write its list of finished files.
    #[error("{}: cannot use the index of finished files: {why}", path.display())]
    #[non_exhaustive]
    Index {
        /// The index directory, or a file in it.
        path: PathBuf,
        /// The cause and the remedy.
        why: String,
    },
    /// A request to a bucket has failed.
    #[error("{}: {why}", path.display())]
    #[non_exhaustive]
    Bucket {
        /// The URL of the input, or of one object.
        path: PathBuf,
        /// The cause and the remedy.
        why: String,
        /// Whether this is an outage or throttling, which a job retries.
        is_temporary: bool,
    },
    /// `read` was called before `seek`, or after a call that failed or was cancelled.
    #[error("{}: the source is not open, or an earlier read failed or was cancelled; call seek first", path.display())]
    Interrupted {
        /// The file.
        path: PathBuf,
    },
}

impl FileSourceError {
    pub(super) fn into_cause(self) -> Cause {
        match self {
            _ if self.is_temporary() => Cause::temporary(self),
            Self::Removed { .. } => Cause::lost(self),
            Self::Grown { .. } => Cause::new(self).with_remedy(
                "To continue, cut the line back to that byte, or use `seek --to LINE`. That line's number writes its \
                 record again, and the next number loses the added bytes",
            ),
            _ => Cause::new(self),
        }
    }

    /// Whether the path no longer holds the content that was read, which may have moved elsewhere.
    pub(super) fn is_moved(&self) -> bool {
        matches!(self, Self::Changed { .. })
            || matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Whether one file's content or permissions are at fault, so that other files can be read.
    pub(super) fn is_of_one_file(&self) -> bool {
        match self {
            Self::Io { source, .. } => {
                source.raw_os_error().is_none() || source.kind() == io::ErrorKind::PermissionDenied
            }
            Self::Changed { .. } | Self::Removed { .. } | Self::Index { .. } | Self::Interrupted { .. } => false,
            Self::Bucket { .. } => false,
            _ => true,
        }
    }

    /// Whether this is an outage of a network file system or a bucket.
    pub(super) fn is_temporary(&self) -> bool {
        use io::ErrorKind::{
            HostUnreachable, NetworkDown, NetworkUnreachable, NotConnected, StaleNetworkFileHandle, TimedOut,
        };

        let Self::Io { source, .. } = self else { return matches!(self, Self::Bucket { is_temporary: true, .. }) };
        matches!(
            source.kind(),
            HostUnreachable | NetworkDown | NetworkUnreachable | NotConnected | StaleNetworkFileHandle | TimedOut
        )
    }
}

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> FileSourceError + '_ {
    |source| FileSourceError::Io { path: path.to_owned(), source: Arc::new(source) }
}

pub(super) fn check_not_url(path: &Path) -> Result<(), FileSourceError> {
    if let Some((scheme, _)) = path.to_string_lossy().split_once("://")
        && !path.exists()
    {
        let why = match scheme {
            "s3" | "s3a" => {
                "this is a URL. To read a bucket, enable the feature object_store, and use \
                 DirectorySource::new(source).s3()"
            }
            _ => {
                "this URL's scheme is not supported; use a local path, or an s3:// or s3a:// bucket. For another \
                 object store, enable the feature object_store, and use DirectorySource::new(source).store(client)"
            }
        };
        return Err(FileSourceError::Bucket { path: path.to_owned(), why: why.to_owned(), is_temporary: false });
    }
    Ok(())
}

/// Why rows are not a batch.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// This row becomes an unreadable record, and the others are converted again.
    #[error("{reason}")]
    Row {
        /// The row's index among those that were passed.
        index: usize,
        /// The reason in its dead letter.
        reason: String,
    },
    /// The CSV header lacks this column. The source stops.
    #[error("column {0:?} is missing")]
    MissingColumn(String),
    /// No row can be converted, for this reason and with this remedy. The source stops.
    #[error("{0}")]
    Unusable(String),
}
