//! Files of a log, by the offset at which each begins.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use ratified_topic::Position;

use super::{
    end_file::LogOffsets,
    record::{self, Record, TRAILER_BYTES},
};
use crate::connector::author::{FileError, at};

const EXTENSION: &str = "log";

pub(super) fn segment_path(dir: &Path, base: u64) -> PathBuf {
    dir.join(format!("{base:020}.{EXTENSION}"))
}

/// Where each file begins, ascending.
pub(super) fn list_base_offsets(dir: &Path) -> Result<Vec<u64>, FileError> {
    let mut bases = Vec::new();
    for entry in fs::read_dir(dir).map_err(at("list", dir))? {
        let path = entry.map_err(at("list", dir))?.path();
        let stem = path.file_stem().and_then(|stem| stem.to_str()).filter(|stem| stem.len() == 20);
        if path.extension().is_some_and(|extension| extension == EXTENSION) {
            bases.extend(stem.and_then(|stem| stem.parse::<u64>().ok()));
        }
    }
    bases.sort_unstable();
    Ok(bases)
}

/// One file, and what of the log is in it.
pub(super) struct Segment {
    pub(super) base: u64,
    /// Where the next file begins, or the log ends.
    pub(super) end: u64,
    pub(super) file: File,
    pub(super) path: PathBuf,
}

impl Segment {
    /// The file with this offset in it. `None`: it was trimmed.
    pub(super) fn open_containing(dir: &Path, offset: u64, log: LogOffsets) -> Result<Option<Self>, FileError> {
        let mut bases = list_base_offsets(dir)?;
        // One behind that was begun by a process that died then.
        bases.retain(|base| *base <= log.active_base);
        let next = bases.partition_point(|base| *base <= offset);
        let Some(base) = next.checked_sub(1).and_then(|place| bases.get(place)).copied() else { return Ok(None) };
        let path = segment_path(dir, base);
        match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => {
                let end = bases.get(next).copied().unwrap_or(log.synced_end);
                Ok(Some(Self { base, end, file: file.map_err(at("open", &path))?, path }))
            }
        }
    }

    /// Bytes from an offset on, as many as there are.
    fn bytes(&self, offset: u64, most: usize) -> Result<Bytes, FileError> {
        let there = usize::try_from(self.end.saturating_sub(offset)).unwrap_or(usize::MAX);
        let mut bytes = vec![0; most.min(there)];
        self.file.read_exact_at(&mut bytes, offset - self.base).map_err(at("read", &self.path))?;
        Ok(bytes.into())
    }

    /// The record that begins there, if one does.
    pub(super) fn read_record(&self, offset: u64) -> Result<Option<Record>, FileError> {
        let Some(length) = record::decode_length(&self.bytes(offset, 4)?) else { return Ok(None) };
        Ok(record::decode(&self.bytes(offset, length)?))
    }

    /// The length of the record that ends there, and the lane's position before it.
    pub(super) fn read_trailer(&self, end: u64) -> Result<Option<(usize, Option<Position>)>, FileError> {
        let Some(start) = end.checked_sub(TRAILER_BYTES as u64).filter(|start| *start >= self.base) else {
            return Ok(None);
        };
        let bytes = self.bytes(start, TRAILER_BYTES)?;
        Ok(bytes.first_chunk().and_then(record::decode_trailer))
    }

    /// Whole records from there on, each with the offset of its end: about so many bytes, at least one record if there is one.
    pub(super) fn read_records(&self, mut offset: u64, most: usize) -> Result<Vec<(u64, Record)>, FileError> {
        let mut bytes = self.bytes(offset, most.max(record::MAX_RECORD_BYTES))?;
        let (mut records, mut taken) = (Vec::new(), 0);
        while let Some(record) = record::decode(&bytes) {
            taken += record.encoded_len;
            if taken > most && !records.is_empty() {
                break;
            }
            offset += record.encoded_len as u64;
            bytes = bytes.slice(record.encoded_len..);
            records.push((offset, record));
        }
        Ok(records)
    }
}
