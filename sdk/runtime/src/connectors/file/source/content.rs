//! The text of a file, which may be compressed.

use std::{
    fs::File,
    io::{self, Read as _},
    ops::Range,
    path::Path,
};

use super::{
    compressed::{Codec, CompressedFile},
    watched::{CHUNK_BYTES, WatchedFile},
};

#[derive(Debug)]
pub(super) enum Content {
    Plain(WatchedFile),
    Compressed(CompressedFile),
}

impl Content {
    pub(super) fn open(path: &Path, follow: bool) -> io::Result<Self> {
        let mut start = Vec::new();
        File::open(path)?.take(4).read_to_end(&mut start)?;
        match Codec::detect(path, &start) {
            Some(codec) => CompressedFile::open(path, codec, follow).map(Self::Compressed),
            None => WatchedFile::open(path).map(Self::Plain),
        }
    }

    /// The length of the text at the last check.
    pub(super) fn length(&self) -> u64 {
        match self {
            Self::Plain(file) => file.length(),
            Self::Compressed(file) => file.length(),
        }
    }

    /// Appends up to `length` bytes to `buffer`. `None` if bytes that were read have changed on disk.
    pub(super) fn read(
        &mut self,
        offset: u64,
        length: usize,
        buffer: &mut Vec<u8>,
        follow: bool,
    ) -> io::Result<Option<usize>> {
        match self {
            Self::Plain(file) => {
                let read = file.read(offset, length, buffer)?;
                Ok(file.is_intact(read < length && !follow)?.then_some(read))
            }
            Self::Compressed(file) => {
                let read = file.read(offset, length, buffer)?;
                Ok(file.is_intact(read < length)?.then_some(read))
            }
        }
    }

    /// Passes a range of the text to `visit` in chunks.
    pub(super) fn scan(&mut self, range: Range<u64>, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.scan(range, visit),
            Self::Compressed(file) => range.clone().step_by(CHUNK_BYTES).try_for_each(|offset| {
                let mut chunk = Vec::new();
                file.read(offset, (range.end - offset).min(CHUNK_BYTES as u64) as usize, &mut chunk)?;
                visit(&chunk);
                Ok(())
            }),
        }
    }
}
