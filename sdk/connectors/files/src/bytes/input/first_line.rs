//! Checksums of a file's first record, by which a source recognizes the file under another name.

use memchr::memchr2;

use super::Input;
use crate::bytes::{content::Content, json_objects};

impl Input {
    /// The checksum of the next line that is not empty, or of its start if it is long. `None` if it is incomplete.
    pub(crate) fn first_line(&mut self) -> Option<u32> {
        if let Content::Rows(file) = &self.file {
            return file.first_row()?.first().copied();
        }
        self.first_text().map(crc32fast::hash)
    }

    /// What [`first_line`](Self::first_line) would be in an export with fewer columns.
    pub(crate) fn narrower_first_lines(&mut self) -> Vec<u32> {
        if let Content::Rows(file) = &self.file {
            return file.first_row().unwrap_or_default();
        }
        let text = self.first_text().unwrap_or_default();
        let end: &[u8] = if text.starts_with(b"{") { b"}" } else { b"" };
        let cuts = text.iter().enumerate().filter(|(_, byte)| b",;\t|".contains(byte));
        cuts.map(|(at, _)| crc32fast::hash(&[text.split_at(at).0, end].concat())).collect()
    }

    fn first_text(&mut self) -> Option<&[u8]> {
        const MAX_BYTES: usize = 1024;
        while self.ahead().len() < 2 * MAX_BYTES && self.more().ok()? {}
        let text = self.ahead().trim_ascii_start();
        let object = self.options.json_limit.and_then(|_| json_objects::first_length(text));
        let length = object.or(memchr2(b'\n', b'\r', text)).unwrap_or(MAX_BYTES);
        text.get(..length.min(MAX_BYTES))
    }
}
