//! What a dead letter must know about its file, so that it can be read again without that file.

use std::{path::Path, sync::Arc};

use memchr::memchr_iter;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A longer header is too large to repeat in each letter.
const MAX_HEADER_BYTES: usize = 16 * 1024;
/// The start of a file that identifies it: a header and a first record, or this many bytes.
const START_LINES: usize = 2;
const MAX_START_BYTES: usize = 64 * 1024;

#[derive(Debug, Clone)]
pub(crate) struct FileFacts {
    pub(crate) path: Arc<Path>,
    /// If the content is a dead letter's, the file that it came from.
    pub(crate) letter_path: Option<Arc<Path>>,
    pub(crate) header: Option<Arc<CsvHeader>>,
    /// The checksum of the file's start, once that is complete.
    start: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CsvHeader {
    pub(crate) columns: Vec<String>,
    pub(crate) delimiter: u8,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) trim: bool,
    /// Quotes were found to be ordinary characters.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) plain_quotes: bool,
}

/// The `format` in a letter's details.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum StoredHeader {
    Whole(CsvHeader),
    Checksum { header_crc32: u32 },
}

impl CsvHeader {
    pub(crate) fn stored(&self) -> StoredHeader {
        // In JSON, each name also takes two quotes and a comma.
        if self.columns.iter().map(|name| name.len() + 3).sum::<usize>() <= MAX_HEADER_BYTES {
            return StoredHeader::Whole(self.clone());
        }
        StoredHeader::Checksum { header_crc32: crc32fast::hash(&serde_json::to_vec(self).unwrap_or_default()) }
    }
}

pub(crate) fn columns_checksum(columns: &[String], delimiter: u8) -> u32 {
    crc32fast::hash(columns.join(&char::from(delimiter).to_string()).as_bytes())
}

impl FileFacts {
    pub(crate) fn new(path: &Path) -> Self {
        Self { path: path.into(), letter_path: None, header: None, start: None }
    }

    pub(crate) fn format(&self) -> Option<Value> {
        serde_json::to_value(self.header.as_ref()?.stored()).ok()
    }

    pub(crate) fn header_checksum(&self) -> Option<u32> {
        let header = self.header.as_ref()?;
        Some(columns_checksum(&header.columns, header.delimiter))
    }

    /// Distinguishes this line from that of another file with this name, in a letter's id. 0 within the file's start.
    pub(crate) fn origin(&self, line: u64) -> u32 {
        self.start.filter(|_| line > START_LINES as u64).unwrap_or(0)
    }
}

/// Collects the start of a file as it is read.
#[derive(Debug, Default)]
pub(crate) struct FileStart(Vec<u8>);

impl FileStart {
    /// Takes the bytes that were read at this offset.
    pub(crate) fn extend(&mut self, offset: u64, bytes: &[u8], facts: &mut Arc<FileFacts>) {
        if facts.start.is_some() || offset != self.0.len() as u64 {
            return;
        }
        self.0.extend_from_slice(bytes.get(..MAX_START_BYTES - self.0.len()).unwrap_or(bytes));
        let end = match memchr_iter(b'\n', &self.0).nth(START_LINES - 1) {
            Some(end) => end,
            None if self.0.len() == MAX_START_BYTES => MAX_START_BYTES,
            None => return,
        };
        Arc::make_mut(facts).start = std::mem::take(&mut self.0).get(..end).map(crc32fast::hash);
    }
}
