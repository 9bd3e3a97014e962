//! The text of a file, which may be compressed or in another encoding.

use std::{
    fs::File,
    io::{self, Read as _},
    ops::Range,
    path::Path,
};

use super::{
    decoded::{Codec, DecodedFile, START_BYTES},
    encoding,
    row_index::RowIndex,
    tail::Tail,
    watched::{CHUNK_BYTES, WatchedFile},
};

#[derive(Debug)]
pub(crate) enum Content {
    Plain(WatchedFile),
    Decoded(Box<DecodedFile>),
    Rows(RowIndex),
}

impl Content {
    pub(crate) fn open(path: &Path, tail: Tail) -> io::Result<Self> {
        let Tail { encoding: declared, follow, arrays, .. } = tail;
        if let Some(layout) = tail.rows {
            return RowIndex::open(path, layout, follow).map(Self::Rows);
        }
        let mut start = Vec::new();
        File::open(path)?.take(START_BYTES).read_to_end(&mut start)?;
        match (Codec::detect(path, &start), encoding::to_convert(&start, declared)) {
            (None, None) if !arrays.splits(|| File::open(path))? => WatchedFile::open(path).map(Self::Plain),
            (codec, _) => Ok(Self::Decoded(Box::new(DecodedFile::open(path, codec, tail)?))),
        }
    }

    /// Whether the text is the elements of a JSON array.
    pub(crate) fn is_array(&self) -> bool {
        matches!(self, Self::Decoded(file) if file.is_array)
    }

    /// The length of the text at the last check.
    pub(crate) fn length(&self) -> u64 {
        match self {
            Self::Plain(file) => file.length(),
            Self::Decoded(file) => file.length(),
            Self::Rows(index) => index.length(),
        }
    }

    /// Appends up to `length` bytes to `buffer`. `None` if bytes that were read have changed on disk.
    pub(crate) fn read(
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
            Self::Decoded(file) => {
                let read = file.read(offset, length, buffer)?;
                Ok(file.is_intact(read < length)?.then_some(read))
            }
            Self::Rows(index) => {
                let read = index.read(offset, length, buffer)?;
                Ok(index.is_intact()?.then_some(read))
            }
        }
    }

    /// Passes a range of the text to `visit` in chunks.
    pub(crate) fn scan(&mut self, range: Range<u64>, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        match self {
            Self::Plain(file) => file.scan(range, visit),
            _ => range.clone().step_by(CHUNK_BYTES).try_for_each(|offset| {
                let mut chunk = Vec::new();
                let length = (range.end - offset).min(CHUNK_BYTES as u64) as usize;
                match self {
                    Self::Plain(file) => file.read(offset, length, &mut chunk),
                    Self::Decoded(file) => file.read(offset, length, &mut chunk),
                    Self::Rows(index) => index.read(offset, length, &mut chunk),
                }?;
                visit(&chunk);
                Ok(())
            }),
        }
    }
}
