//! Detects a file's format from its name and first lines, and recognizes *stray* files, which are not data. This file
//! does no I/O.

use serde::{Deserialize, Serialize};

const NOT_DATA: [&str; 38] = [
    "md", "markdown", "rst", "pdf", "htm", "html", "doc", "docx", "png", "jpg", "jpeg", "gif", "svg", "xml", "yaml",
    "yml", "toml", "ini", "sh", "py", "r", "sql", "ipynb", "crc", "md5", "sha1", "sha256", "sig", "asc", "done", "xls",
    "xlsx", "ods", "bak", "orig", "old", "swp", "metadata",
];
const DOCUMENTS: [&str; 7] = ["readme", "license", "licence", "notice", "changelog", "copying", "manifest"];
/// The stems of `.json` files that describe a data set, and are not part of it.
const DESCRIPTIONS: [&str; 6] = ["metadata", "dataset-metadata", "dataset_info", "datapackage", "schema", "manifest"];
const PACKINGS: [&str; 8] = ["gz", "gzip", "zst", "zstd", "bz2", "xz", "zip", "snappy"];

/// The format of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Json,
    Parquet,
    Csv,
}

fn parts(name: &str) -> Vec<String> {
    name.rsplit('/').next().unwrap_or(name).split('.').map(str::to_lowercase).collect()
}

impl Kind {
    /// Returns the format that a name's extensions indicate. It also handles names such as `a.csv.gz` and `a.jsonl.1`.
    pub(crate) fn of(name: &str) -> Option<Self> {
        parts(name).iter().skip(1).rev().find_map(|part| match part.as_str() {
            "csv" | "tsv" => Some(Self::Csv),
            "json" | "jsonl" | "ndjson" => Some(Self::Json),
            "parquet" => Some(Self::Parquet),
            _ => None,
        })
    }

    /// Like [`of`](Self::of), but returns `None` if an unknown extension follows, as in the sidecar `a.csv.index`.
    pub(crate) fn declared_by(name: &str) -> Option<Self> {
        Self::of(&format!(".{}", extension(name)?))
    }
}

/// Returns the last extension that is neither a compression format nor a number.
fn extension(name: &str) -> Option<String> {
    let is_suffix = |part: &String| PACKINGS.contains(&part.as_str()) || !part.contains(char::is_alphabetic);
    parts(name).into_iter().skip(1).rfind(|part| !is_suffix(part))
}

/// The classification of a file by its name and first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Content {
    Records(Kind),
    /// Text of no recognized format, such as a list of words.
    Unclear,
    /// Indented JSON. A single object may be data, or only a description of the other files.
    Indented {
        has_several: bool,
    },
    /// The file cannot be read. The job that loads it reports the cause.
    Unreadable,
    Stray,
}

impl Content {
    /// Classifies a file by its name. Returns `None` if its first bytes are needed.
    pub(crate) fn by_name(name: &str) -> Option<Self> {
        if is_stray(name) {
            return Some(Self::Stray);
        }
        Kind::declared_by(name).filter(|_| !name.ends_with(".json")).map(Self::Records)
    }

    /// Classifies a file by its name and its first bytes, which must already be decompressed.
    pub(crate) fn by_start(name: &str, start: &[u8]) -> Self {
        if start.starts_with(b"PAR1\x15") {
            return Self::Records(Kind::Parquet);
        }
        let text = without_wide_characters(start);
        let is_binary = text.contains(&0);
        let mut lines = text.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty());
        let first = lines.next().unwrap_or_default();
        let second = lines.next().unwrap_or_default();
        let count = |line: &[u8], delimiter: &u8| line.iter().filter(|byte| *byte == delimiter).count();
        let is_delimiter = |byte: &u8| (1..=count(second, byte)).contains(&count(first, byte));
        match (Kind::of(name), first.trim_ascii()) {
            _ if is_binary && extension(name).is_some() && Kind::declared_by(name).is_none() => Self::Stray,
            (_, b"{") => {
                let objects = serde_json::Deserializer::from_slice(&text).into_iter::<serde::de::IgnoredAny>();
                let has_second = |line: &[u8]| line.starts_with(b"{") || line.starts_with(b"}{");
                let starts_another = has_second(second) || lines.any(has_second);
                Self::Indented { has_several: starts_another || objects.take(2).count() == 2 }
            }
            (Some(kind), _) => Self::Records(kind),
            (None, [b'{', ..]) => Self::Records(Kind::Json),
            (None, [b'[', rest @ ..]) if matches!(rest.trim_ascii_start(), [] | [b'{' | b']', ..]) => {
                Self::Records(Kind::Json)
            }
            (None, _) if !is_binary && b",;\t|".iter().any(is_delimiter) => Self::Records(Kind::Csv),
            (None, _) => Self::Unclear,
        }
    }
}

/// Drops a byte order mark, and the zero bytes of UTF-16, so that delimiters can be compared as ASCII.
fn without_wide_characters(start: &[u8]) -> Vec<u8> {
    let narrow = |text: &[u8]| text.iter().copied().filter(|byte| *byte != 0).collect();
    match start {
        [0xff, 0xfe, text @ ..] | [0xfe, 0xff, text @ ..] => narrow(text),
        [1..=255, 0, 1..=255, 0, 1..=255, 0, ..] | [0, 1..=255, 0, 1..=255, 0, 1..=255, ..] => narrow(start),
        _ => start.strip_prefix(b"\xef\xbb\xbf").unwrap_or(start).to_vec(),
    }
}

/// Returns whether a name is that of a document, a description, a script, a checksum or a backup.
pub(crate) fn is_stray(name: &str) -> bool {
    let parts = parts(name);
    let is_document = parts.first().is_some_and(|stem| DOCUMENTS.contains(&stem.as_str())) && Kind::of(name).is_none();
    let is_description = matches!(&parts[..], [stem, json] if json == "json" && DESCRIPTIONS.contains(&stem.as_str()));
    is_document
        || is_description
        || name.ends_with('~')
        || parts.iter().skip(1).last().is_some_and(|extension| NOT_DATA.contains(&extension.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_and_checksums_are_stray_and_logs_are_not() {
        for name in ["README", "a/Readme.txt", "notes.md", "orders.csv.sha256", "a.csv.bak", "a.csv~", "a.xlsx"] {
            assert!(is_stray(name), "{name}");
        }
        for name in ["readme.csv", "orders.txt", "app.log.1", "md", "a.md/part-0"] {
            assert!(!is_stray(name), "{name}");
        }
    }
}
