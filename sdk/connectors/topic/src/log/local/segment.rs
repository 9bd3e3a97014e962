//! Finds and reads the segment files of a local log.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use ratified_runtime::spi::{FileError, at};
use ratified_topic_core::Position;

use super::{
    end_file::LogOffsets,
    record::{self, Record, TRAILER_BYTES},
};

const EXTENSION: &str = "log";

pub(super) fn segment_path(dir: &Path, base: u64) -> PathBuf {
    dir.join(format!("{base:020}.{EXTENSION}"))
}

pub(super) fn list_base_offsets(dir: &Path) -> Result<Vec<u64>, FileError> {
    let mut bases = Vec::new();
    for entry in fs::read_dir(dir).map_err(at("list", dir))? {
        let path = entry.map_err(at("list", dir))?.path();
        let stem = path.file_stem().and_then(|stem| stem.to_str()).filter(|stem| stem.len() == 20);
        if path.extension().is_some_and(|extension| extension == EXTENSION)
            && let Some(base) = stem.and_then(|stem| stem.parse::<u64>().ok())
        {
            bases.push(base);
        }
    }
    bases.sort_unstable();
    Ok(bases)
}

/// An open segment file, and the range of the log's offsets that it holds.
pub(super) struct Segment {
    pub(super) base: u64,
    /// The base offset of the next segment, or the end of the log.
    pub(super) end: u64,
    pub(super) file: File,
    pub(super) path: PathBuf,
}

impl Segment {
    /// Opens the segment that contains this offset. Returns `None` if its file is gone, normally after a trim.
    pub(super) fn open_containing(dir: &Path, offset: u64, log: LogOffsets) -> Result<Option<Self>, FileError> {
        let mut bases = list_base_offsets(dir)?;
        // Ignore a segment after the active one: a process may have created it, and died before it updated `END`.
        bases.retain(|base| *base <= log.active_base);
        let next_index = bases.partition_point(|base| *base <= offset);
        let Some(base) = next_index.checked_sub(1).and_then(|index| bases.get(index)).copied() else { return Ok(None) };
        let path = segment_path(dir, base);
        match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => {
                let end = bases.get(next_index).copied().unwrap_or(log.synced_end);
                Ok(Some(Self { base, end, file: file.map_err(at("open", &path))?, path }))
            }
        }
    }

    fn read_bytes(&self, offset: u64, max_bytes: usize) -> Result<Bytes, FileError> {
        let available = usize::try_from(self.end.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; max_bytes.min(available)];
        self.file.read_exact_at(&mut bytes, offset - self.base).map_err(at("read", &self.path))?;
        Ok(bytes.into())
    }

    /// Reads the record that begins at this offset. Returns `None` if no valid record begins there.
    pub(super) fn read_record(&self, offset: u64) -> Result<Option<Record>, FileError> {
        // A record starts with its length, in 4 bytes.
        let Some(length) = record::decode_length(&self.read_bytes(offset, 4)?) else { return Ok(None) };
        Ok(record::decode(&self.read_bytes(offset, length)?))
    }

    /// Reads the record that ends at `end`, with the offset of its start. Its trailer holds its length.
    pub(super) fn read_record_ending_at(&self, end: u64) -> Result<Option<(u64, Record)>, FileError> {
        let Some((length, _)) = self.read_trailer(end)? else { return Ok(None) };
        let Some(start) = end.checked_sub(length as u64).filter(|start| *start >= self.base) else { return Ok(None) };
        Ok(self.read_record(start)?.map(|record| (start, record)))
    }

    /// Reads the trailer of the record that ends at `end`. Returns the record's length and the position of the previous
    /// record of the same writer (its lane), or `None` if the bytes cannot be a trailer.
    pub(super) fn read_trailer(&self, end: u64) -> Result<Option<(usize, Option<Position>)>, FileError> {
        let Some(start) = end.checked_sub(TRAILER_BYTES as u64).filter(|start| *start >= self.base) else {
            return Ok(None);
        };
        let bytes = self.read_bytes(start, TRAILER_BYTES)?;
        Ok(bytes.first_chunk().and_then(record::decode_trailer))
    }

    /// Reads consecutive valid records from an offset, each with the offset of its end. Returns up to `max_bytes`, but
    /// at least one record if there is one.
    pub(super) fn read_records(&self, mut offset: u64, max_bytes: usize) -> Result<Vec<(u64, Record)>, FileError> {
        let mut bytes = self.read_bytes(offset, max_bytes.max(record::MAX_RECORD_BYTES))?;
        let mut records = Vec::new();
        let mut total_bytes = 0;
        while let Some(record) = record::decode(&bytes) {
            total_bytes += record.encoded_len;
            if total_bytes > max_bytes && !records.is_empty() {
                break;
            }
            offset += record.encoded_len as u64;
            bytes = bytes.slice(record.encoded_len..);
            records.push((offset, record));
        }
        Ok(records)
    }
}
