//! Checksummed frames. Each is a little-endian u32 length, the CRC-32 of the transaction's bytes up to the frame's end,
//! and the bytes. The handle has the count and the last checksum, so a truncated or reordered spool is detected.

use std::{
    collections::VecDeque,
    fs::File,
    io::{self, Read as _},
    path::PathBuf,
};

use crc32fast::Hasher;

use super::{SpoolFile, SpoolName, Storage, store_error};
use crate::{
    connector::author::{at, blocking},
    error::SinkError,
};

const HEADER_BYTES: usize = 8;
/// More than the dead letters of one checkpoint.
const READ_AHEAD_BYTES: usize = 24 << 20;

fn checksum_after(previous: u32, bytes: &[u8]) -> u32 {
    let mut hasher = Hasher::new_with_initial(previous);
    hasher.update(bytes);
    hasher.finalize()
}

fn header(length: u32, checksum: u32) -> Vec<u8> {
    [length.to_le_bytes(), checksum.to_le_bytes()].concat()
}

pub(crate) struct FrameWriter {
    storage: Storage,
    name: SpoolName,
    file: Option<SpoolFile>,
    count: u32,
    checksum: u32,
}

impl FrameWriter {
    pub(super) const fn new(storage: Storage, name: SpoolName) -> Self {
        Self { storage, name, file: None, count: 0, checksum: 0 }
    }

    pub(crate) const fn count(&self) -> u32 {
        self.count
    }

    pub(crate) const fn checksum(&self) -> u32 {
        self.checksum
    }

    pub(crate) async fn append(&mut self, bytes: &[u8]) -> Result<(), SinkError> {
        let too_large = |_| SinkError::invalid_record("a record exceeds the spool's limit of 4 GiB");
        self.checksum = checksum_after(self.checksum, bytes);
        let mut frame = header(u32::try_from(bytes.len()).map_err(too_large)?, self.checksum);
        frame.extend_from_slice(bytes);
        match &self.storage {
            Storage::Store(store) => {
                let object = self.name.object(self.count);
                store.put_for_commit(self.name.client.as_str(), &object, frame).await.map_err(store_error)?;
            }
            Storage::Directory(root) => {
                let file = match self.file.take() {
                    Some(file) => file,
                    None => SpoolFile::create(root, self.name.path(root)).await?,
                };
                self.file.insert(file).write(frame).await?;
            }
        }
        self.count += 1;
        Ok(())
    }

    pub(crate) async fn seal(&self) -> Result<(), SinkError> {
        match &self.file {
            Some(file) => file.seal().await,
            None => Ok(()),
        }
    }
}

/// A number of frames from the start of a spool, and the checksum of their bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Frames {
    count: u32,
    checksum: u32,
}

pub(crate) struct FrameReader {
    storage: Storage,
    name: SpoolName,
    file: Option<File>,
    fetched: Frames,
    expected: Frames,
    ahead: VecDeque<Vec<u8>>,
}

impl FrameReader {
    pub(super) const fn new(storage: Storage, name: SpoolName, count: u32, checksum: u32) -> Self {
        let fetched = Frames { count: 0, checksum: 0 };
        Self { storage, name, file: None, fetched, expected: Frames { count, checksum }, ahead: VecDeque::new() }
    }

    /// Fetches the first frames from a store, which may share its connections with the transaction that applies them.
    pub(crate) async fn read_ahead(&mut self) -> Result<(), SinkError> {
        let mut bytes = 0;
        while matches!(self.storage, Storage::Store(_)) && bytes < READ_AHEAD_BYTES {
            let Some(frame) = self.fetch().await? else { break };
            bytes += frame.len();
            self.ahead.push_back(frame);
        }
        Ok(())
    }

    /// The bytes of the next frame. Missing or corrupt data is [lost](SinkError::lost).
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<u8>>, SinkError> {
        match self.ahead.pop_front() {
            Some(frame) => Ok(Some(frame)),
            None => self.fetch().await,
        }
    }

    async fn fetch(&mut self) -> Result<Option<Vec<u8>>, SinkError> {
        let index = self.fetched.count;
        if index == self.expected.count {
            return Ok(None);
        }
        let frame = match &self.storage {
            Storage::Store(store) => store.get(&self.name.object(index)).await.map_err(store_error)?,
            Storage::Directory(root) => {
                let file = self.file.take();
                let path = self.name.path(root);
                let (file, frame) = blocking(move || read_frame(file, path)).await?.unzip();
                self.file = file;
                frame
            }
        };
        let mut frame = frame.ok_or_else(|| self.lost("does not exist"))?;
        let bytes = frame.split_off(HEADER_BYTES.min(frame.len()));
        let fetched = Frames { count: index + 1, checksum: checksum_after(self.fetched.checksum, &bytes) };
        let is_intact = u32::try_from(bytes.len()).is_ok_and(|length| frame == header(length, fetched.checksum));
        let is_last = fetched.count == self.expected.count;
        if !is_intact || (is_last && fetched != self.expected) {
            return Err(self.lost("is truncated or corrupt"));
        }
        self.fetched = fetched;
        Ok(Some(bytes))
    }

    fn lost(&self, fault: &str) -> SinkError {
        let part = match &self.storage {
            Storage::Directory(root) => format!("file {}", self.name.path(root).display()),
            Storage::Store(_) => format!("object {}", self.name.object(self.fetched.count)),
        };
        SinkError::lost(format!(
            "commit {} is lost: its spool {part} {fault}. Check the spool's location, and restore it if you can",
            self.name.txn
        ))
    }
}

/// Reads as much of the next frame as the file has. `None` if the file does not exist.
fn read_frame(file: Option<File>, path: PathBuf) -> Result<Option<(File, Vec<u8>)>, SinkError> {
    let Some(file) = file.map_or_else(|| SpoolFile::open(&path), |file| Ok(Some(file)))? else { return Ok(None) };
    let read = || -> io::Result<Vec<u8>> {
        let mut frame = Vec::new();
        (&file).take(HEADER_BYTES as u64).read_to_end(&mut frame)?;
        let length = frame.first_chunk().copied().map_or(0, u32::from_le_bytes);
        (&file).take(length.into()).read_to_end(&mut frame)?;
        Ok(frame)
    };
    let frame = read().map_err(at("read", &path))?;
    Ok(Some((file, frame)))
}
