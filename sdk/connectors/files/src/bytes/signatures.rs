//! Detects files that are not UTF-8 text by their first bytes, so that the error can name the format and the remedy.

use std::path::Path;

use crate::error::FileSourceError;

const UNPACK: &str = "unpack it first";
const TO_UTF8: &str = "convert it to UTF-8 first, with iconv for example";
const UNMARKED: &str = "convert it to UTF-8 first, or set encoding to utf-16le or utf-16be";

/// Each format's magic bytes, name and remedy. If one magic is a prefix of another, the longer one comes first.
const FORMATS: [(&[u8], &str, &str); 11] = [
    (b"\xff\xfe\0\0", "UTF-32 (little-endian)", TO_UTF8),
    (b"\0\0\xfe\xff", "UTF-32 (big-endian)", TO_UTF8),
    (b"\xff\xfe", "UTF-16 (little-endian)", TO_UTF8),
    (b"\xfe\xff", "UTF-16 (big-endian)", TO_UTF8),
    (b"\x1f\x8b\x08", "gzip", "unpack it first, or enable the `gzip` feature"),
    (b"\x28\xb5\x2f\xfd", "zstd", "unpack it first, or enable the `zstd` feature"),
    (b"\xfd7zXZ\0", "xz", UNPACK),
    (b"PK\x03\x04", "a zip archive or an .xlsx spreadsheet", "unpack it, or save the spreadsheet as CSV, first"),
    (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1", "an old spreadsheet (.xls)", "save it as CSV first"),
    (b"PAR1\x15", "Parquet", "read it with ParquetSource, from the feature `parquet`"),
    (b"SQLite format 3\0", "an SQLite database", "export it as CSV or JSON lines first"),
];
/// The number of characters that are examined to detect UTF-16 without a byte order mark.
const UTF16_CHARS: usize = 8;

pub(crate) fn check(path: &Path, start: &[u8]) -> Result<(), FileSourceError> {
    match detect(start) {
        Some((found, advice)) => Err(FileSourceError::NotText { path: path.to_owned(), found, advice }),
        None => Ok(()),
    }
}

/// Returns the format's name and the remedy.
pub(super) fn detect(start: &[u8]) -> Option<(&'static str, &'static str)> {
    if let Some((_, name, advice)) = FORMATS.iter().find(|(magic, ..)| start.starts_with(magic)) {
        return Some((name, advice));
    }
    if start.starts_with(b"BZh") && start.get(4..10) == Some(b"1AY&SY") {
        return Some(("bzip2", UNPACK));
    }
    // In Latin text as UTF-16, every other byte is zero.
    let chars = start.get(..2 * UTF16_CHARS)?.as_chunks::<2>().0;
    if chars.iter().all(|[first, second]| *first != 0 && *second == 0) {
        return Some(("UTF-16 (little-endian)", UNMARKED));
    }
    chars.iter().all(|[first, second]| *first == 0 && *second != 0).then_some(("UTF-16 (big-endian)", UNMARKED))
}
