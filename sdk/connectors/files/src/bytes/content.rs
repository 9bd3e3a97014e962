//! The text of a file, which may be compressed or in another encoding.

use std::{
    fs::File,
    io::{self, Read as _},
    ops::Range,
    path::Path,
};

use super::{
    binary_file::BinaryFile,
    decoded::{Codec, DecodedFile, START_BYTES},
    encoding,
    plain_file::{CHUNK_BYTES, Stamp, WatchedFile},
    read_options::ReadOptions,
};

#[derive(Debug)]
pub(crate) enum Content {
    Plain(WatchedFile),
    /// The file is compressed, is not UTF-8, or is a JSON array that is presented as one line per element.
    Decoded(Box<DecodedFile>),
    Rows(BinaryFile), // A binary file of rows, presented as a text with one line per row.
}

impl Content {
    pub(crate) fn open(path: &Path, options: ReadOptions) -> io::Result<Self> {
        if let Some(layout) = options.binary {
            return BinaryFile::open(path, layout, options.follow).map(Self::Rows);
        }
        let mut start = Vec::new();
        File::open(path)?.take(START_BYTES).read_to_end(&mut start)?;
        let codec = Codec::detect(path, &start);
        let is_utf8 = codec.is_none() && encoding::to_convert(&start, options.encoding).is_none();
        if is_utf8 && !options.arrays.splits(|| File::open(path))? {
            return WatchedFile::open(path).map(Self::Plain);
        }
        Ok(Self::Decoded(Box::new(DecodedFile::open(path, codec, options)?)))
    }

    pub(crate) fn is_array(&self) -> bool {
        matches!(self, Self::Decoded(file) if file.is_array)
    }

    /// The length of the text at the last check.
    pub(crate) fn length(&self) -> u64 {
        match self {
            Self::Plain(file) => file.stamp.length,
            Self::Decoded(file) => file.length(),
            Self::Rows(file) => file.length(),
        }
    }

    /// Whether a compressed or binary file lacks its end, as it does while it is being written.
    pub(crate) fn is_truncated(&self) -> bool {
        match self {
            Self::Plain(_) => false,
            Self::Decoded(file) => file.is_truncated,
            Self::Rows(file) => file.is_incomplete(),
        }
    }

    pub(crate) fn stamp(&self) -> Stamp {
        match self {
            Self::Plain(file) => file.stamp,
            Self::Decoded(file) => file.stamp(),
            Self::Rows(file) => file.stamp,
        }
    }

    /// Appends up to `length` bytes to `buffer`. They can be trusted once [`Self::is_intact`] has returned true.
    pub(crate) fn read(&mut self, offset: u64, length: usize, buffer: &mut Vec<u8>) -> io::Result<usize> {
        match self {
            Self::Plain(file) => file.read(offset, length, buffer),
            Self::Decoded(file) => file.read(offset, length, buffer),
            Self::Rows(file) => file.read(offset, length, buffer),
        }
    }

    /// Whether the bytes that were read are unchanged on disk. A full check may be put off before the end of the text.
    pub(crate) fn is_intact(&mut self, is_at_end: bool, follow: bool) -> io::Result<bool> {
        match self {
            Self::Plain(file) => file.is_intact(is_at_end && !follow),
            Self::Decoded(file) => file.is_intact(is_at_end),
            Self::Rows(file) => file.is_intact(),
        }
    }

    pub(crate) fn scan(&mut self, range: Range<u64>, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        if let Self::Plain(file) = self {
            return file.scan(range, visit);
        }
        for offset in range.clone().step_by(CHUNK_BYTES) {
            let mut chunk = Vec::new();
            self.read(offset, (range.end - offset).min(CHUNK_BYTES as u64) as usize, &mut chunk)?;
            visit(&chunk);
        }
        Ok(())
    }
}
