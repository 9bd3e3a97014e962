//! Presents a binary file of rows as a text with one line per row, so that positions work as they do for text files.
//!
//! The first line starts with the checksum of the file's metadata, and the last line ends with that of all its bytes.
//! All other lines are empty. A position inside the file therefore survives the repair of a damaged page, and the
//! position at its end identifies the whole content.

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use ratified_runtime::author::escaped;

use super::{
    binary_format::{RowLayout, RowSummary},
    plain_file::{PROGRESS_BYTES, Prefix, Stamp, for_each_chunk},
};

/// A checksum in hexadecimal digits.
const MARK_BYTES: u64 = 8;

#[derive(Debug)]
pub(crate) struct BinaryFile {
    path: PathBuf,
    pub(crate) file: File,
    pub(crate) stamp: Stamp,
    layout: &'static RowLayout,
    /// `None` while the file is incomplete.
    summary: Option<RowSummary>,
    content_checksum: Option<u32>,
}

impl BinaryFile {
    pub(crate) fn open(path: &Path, layout: &'static RowLayout, may_be_incomplete: bool) -> io::Result<Self> {
        let file = File::open(path)?;
        let stamp = Stamp::of(&file.metadata()?);
        let summary = (layout.summarize)(&file, may_be_incomplete)?;
        Ok(Self { path: path.to_owned(), file, stamp, layout, summary, content_checksum: None })
    }

    pub(crate) fn is_incomplete(&self) -> bool {
        self.summary.is_none()
    }

    fn rows(&self) -> u64 {
        self.summary.map_or(0, |summary| summary.rows)
    }

    /// The offset after this many rows.
    pub(crate) fn offset(&self, rows: u64) -> u64 {
        match rows {
            0 => 0,
            _ if rows < self.rows() => MARK_BYTES + rows, // The first checksum, and one line end for each row.
            _ => rows.saturating_add(2 * MARK_BYTES),     // The last row also has the second checksum.
        }
    }

    pub(crate) fn rows_before(&self, offset: u64) -> u64 {
        offset.saturating_sub(MARK_BYTES).min(self.rows())
    }

    pub(crate) fn length(&self) -> u64 {
        self.offset(self.rows())
    }

    pub(crate) fn first_row(&self) -> Option<Vec<u32>> {
        if self.rows() == 0 { None } else { (self.layout.first_row)(&self.file) }
    }

    /// Whether the path still has the file that was opened, unmodified.
    pub(crate) fn is_intact(&self) -> io::Result<bool> {
        let now = Stamp::of(&fs::metadata(&self.path)?);
        Ok(now.inode() == self.stamp.inode() && now.length == self.stamp.length && now.modified == self.stamp.modified)
    }

    /// Appends up to `length` bytes of the text.
    pub(crate) fn read(&mut self, offset: u64, length: usize, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let Some(summary) = self.summary else { return Ok(0) };
        let end = self.length().min(offset.saturating_add(length as u64)).max(offset);
        let start = buffer.len();
        buffer.resize(start + (end - offset) as usize, b'\n');
        // Writes those digits of a checksum that lie in the requested range.
        let mut put = |first: u64, checksum: u32| {
            for (at, digit) in (first..).zip(format!("{checksum:08x}").bytes()) {
                if let Some(byte) = at.checked_sub(offset).and_then(|index| buffer.get_mut(start + index as usize)) {
                    *byte = digit;
                }
            }
        };
        put(0, summary.checksum);
        let last_line = summary.rows.saturating_add(MARK_BYTES - 1);
        if end > last_line {
            put(last_line, self.content_checksum()?);
        }
        Ok((end - offset) as usize)
    }

    fn content_checksum(&mut self) -> io::Result<u32> {
        if let Some(checksum) = self.content_checksum {
            return Ok(checksum);
        }
        // The file is opened again, because the decoder's clone of `self.file` shares its read offset.
        let file = File::open(&self.path)?;
        let mut prefix = Prefix::default();
        for_each_chunk(file, |chunk| {
            prefix.extend(chunk);
            if prefix.length % PROGRESS_BYTES < chunk.len() as u64 {
                let path = escaped(self.path.display());
                tracing::info!(%path, done = prefix.length, total = self.stamp.length, "computing the file's checksum");
            }
        })?;
        Ok(*self.content_checksum.insert(prefix.crc32))
    }
}
