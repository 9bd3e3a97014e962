//! The backup format `RBK1`, with a streaming writer and reader. The coordinator sends it, and a restore reads it.
//!
//! A backup holds every *record* (key and value) of the coordinator's database, the *store*, as of one numbered write
//! batch. It is a sequence of *frames*: the magic number, any number of blocks, and a trailer.
//!
//! ```text
//! backup   "RBK1", block*, trailer
//! block    length u32 (1 to 65,536), that many bytes, CRC-32 of the length and the bytes
//! trailer  0 u32, number of records u64, SHA-256 of everything before the digest
//! ```
//!
//! The bytes of all blocks, concatenated, are the *content*. A record can therefore span blocks.
//!
//! ```text
//! content  header, record*
//! header   length of the store id u32, store id as text, batch number u64, Unix time in milliseconds u64
//! record   key length u32, value length u32, key, value
//! ```
//!
//! All numbers are little-endian. Only the coordinator interprets keys and values. Keys are unique and unordered.

use sha2::{Digest as _, Sha256};
use thiserror::Error;

use crate::{store::StoreId, value::WallTime};

/// The media type of a backup.
pub const BACKUP_MEDIA_TYPE: &str = "application/vnd.ratified.backup";

const MAGIC: &[u8; 4] = b"RBK1";
const MAX_BLOCK_BYTES: usize = 64 * 1024;
/// The maximum size of a key, and of a value. The coordinator's records are far smaller.
const MAX_RECORD_BYTES: usize = 64 * 1024 * 1024;
const DIGEST_BYTES: usize = 32;
/// The size of the zero length, the record count and the digest.
const TRAILER_BYTES: usize = 4 + 8 + DIGEST_BYTES;

/// Identifies the source of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupHeader {
    /// The store's id, which includes the number of times that a coordinator had started on it.
    pub store: StoreId,
    /// The number of the last write batch of the store that the backup includes.
    pub batch: u64,
    /// When the backup started.
    pub time: WallTime,
}

/// A summary of a complete, verified backup.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The source of the backup.
    pub header: BackupHeader,
    /// The number of records.
    pub records: u64,
    /// The size in bytes.
    pub bytes: u64,
}

/// The input is truncated, corrupt or not a backup. Use another copy.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("byte {at}: {problem}")]
pub struct BackupProblem {
    /// The byte offset up to which the input is valid.
    pub at: u64,
    /// A description of the fault.
    pub problem: &'static str,
}

/// A streaming backup encoder. Drain its output with [`BackupWriter::take`].
#[derive(Debug)]
pub struct BackupWriter {
    /// Encoded output that the caller has not taken yet.
    ready: Vec<u8>,
    block: Vec<u8>,
    hash: Sha256,
    records: u64,
}

impl BackupWriter {
    /// Starts a backup with this header.
    pub fn new(header: &BackupHeader) -> Self {
        let block = Vec::with_capacity(MAX_BLOCK_BYTES);
        let mut writer = Self { ready: Vec::new(), block, hash: Sha256::new(), records: 0 };
        writer.emit(MAGIC);
        let store = header.store.to_string();
        writer.push_content(&length_prefix(store.as_bytes()));
        writer.push_content(store.as_bytes());
        writer.push_content(&header.batch.to_le_bytes());
        writer.push_content(&header.time.as_unix_millis().to_le_bytes());
        writer
    }

    /// Adds a record. The caller must keep keys and values below 4 GiB.
    pub fn record(&mut self, key: &[u8], value: &[u8]) {
        self.records += 1;
        for part in [&length_prefix(key), &length_prefix(value), key, value] {
            self.push_content(part);
        }
    }

    /// Removes and returns the blocks completed so far.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.ready)
    }

    /// Returns the number of bytes that [`Self::take`] would return.
    pub fn ready_bytes(&self) -> usize {
        self.ready.len()
    }

    /// Writes the trailer and returns the remaining output.
    pub fn finish(mut self) -> Vec<u8> {
        self.end_block();
        self.emit(&0_u32.to_le_bytes());
        self.emit(&self.records.to_le_bytes());
        let digest = self.hash.finalize();
        self.ready.extend_from_slice(&digest);
        self.ready
    }

    fn push_content(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let free_bytes = MAX_BLOCK_BYTES - self.block.len();
            let (fitting, rest) = bytes.split_at(free_bytes.min(bytes.len()));
            self.block.extend_from_slice(fitting);
            bytes = rest;
            if self.block.len() == MAX_BLOCK_BYTES {
                self.end_block();
            }
        }
    }

    fn end_block(&mut self) {
        // A length of 0 would be read as the start of the trailer.
        if self.block.is_empty() {
            return;
        }
        let block = std::mem::replace(&mut self.block, Vec::with_capacity(MAX_BLOCK_BYTES));
        let prefix = length_prefix(&block);
        self.emit(&prefix);
        self.emit(&block);
        self.emit(&block_checksum(prefix, &block).to_le_bytes());
    }

    fn emit(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.ready.extend_from_slice(bytes);
    }
}

fn length_prefix(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes()
}

fn block_checksum(prefix: [u8; 4], block: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&prefix);
    crc.update(block);
    crc.finalize()
}

/// A callback that receives a record's key and value.
pub type VisitRecord<'a> = dyn FnMut(&[u8], &[u8]) + 'a;

/// A streaming backup decoder. A backup is verified only once [`BackupReader::finish`] succeeds.
#[derive(Debug, Default)]
pub struct BackupReader {
    /// Input that does not form a complete frame yet.
    input: Vec<u8>,
    /// Content of verified blocks that does not form a complete record yet.
    content: Vec<u8>,
    /// The hash of the first `verified_bytes` bytes.
    hash: Sha256,
    header: Option<BackupHeader>,
    records: u64,
    verified_bytes: u64,
    /// Whether the trailer has been read and verified.
    has_ended: bool,
}

enum Frame<'a> {
    Magic,
    Block(&'a [u8]),
    Trailer { record_count: u64, digest: &'a [u8; DIGEST_BYTES] },
}

impl BackupReader {
    /// Creates a reader at the start of a backup.
    pub fn new() -> Self {
        Self::default()
    }

    /// Decodes the next chunk, of any size, and visits each record that it completes.
    ///
    /// # Errors
    /// The first corruption found. Do not feed the reader after an error.
    pub fn feed(&mut self, bytes: &[u8], visit: &mut VisitRecord<'_>) -> Result<(), BackupProblem> {
        let mut input = std::mem::take(&mut self.input);
        input.extend_from_slice(bytes);
        let mut rest = input.as_slice();
        while let Some((frame, length)) = self.next_frame(rest)? {
            let (frame_bytes, after_frame) = rest.split_at(length.min(rest.len()));
            match frame {
                Frame::Magic => {}
                Frame::Block(block) => {
                    self.content.extend_from_slice(block);
                    self.read_content(visit)?;
                }
                Frame::Trailer { record_count, digest } => self.verify_trailer(frame_bytes, record_count, digest)?,
            }
            self.hash.update(frame_bytes);
            self.verified_bytes += frame_bytes.len() as u64;
            rest = after_frame;
        }
        self.input = rest.to_vec();
        Ok(())
    }

    /// Returns the header, or `None` if it has not been decoded yet.
    pub fn header(&self) -> Option<&BackupHeader> {
        self.header.as_ref()
    }

    /// Signals the end of the input.
    ///
    /// # Errors
    /// The backup is truncated.
    pub fn finish(self) -> Result<BackupSummary, BackupProblem> {
        let truncated = self.problem("the backup is truncated");
        match self.header {
            Some(header) if self.has_ended => {
                Ok(BackupSummary { header, records: self.records, bytes: self.verified_bytes })
            }
            _ => Err(truncated),
        }
    }

    fn problem(&self, problem: &'static str) -> BackupProblem {
        BackupProblem { at: self.verified_bytes, problem }
    }

    /// Returns the frame at the start of `input` and its size in bytes, or `None` if the frame is still incomplete.
    fn next_frame<'a>(&self, input: &'a [u8]) -> Result<Option<(Frame<'a>, usize)>, BackupProblem> {
        if self.has_ended {
            if !input.is_empty() {
                return Err(self.problem("unexpected data after the end of the backup"));
            }
            return Ok(None);
        }
        // The first four bytes of a frame are the magic, a block's length, or 0 for the trailer.
        let Some((prefix, rest)) = input.split_first_chunk::<4>() else { return Ok(None) };
        if self.verified_bytes == 0 {
            if prefix != MAGIC {
                return Err(self.problem("not a Ratified backup"));
            }
            return Ok(Some((Frame::Magic, 4)));
        }
        let block_length = u32::from_le_bytes(*prefix) as usize;
        if block_length == 0 {
            let Some((record_count, rest)) = rest.split_first_chunk::<8>() else { return Ok(None) };
            let Some(digest) = rest.first_chunk() else { return Ok(None) };
            let trailer = Frame::Trailer { record_count: u64::from_le_bytes(*record_count), digest };
            return Ok(Some((trailer, TRAILER_BYTES)));
        }
        if block_length > MAX_BLOCK_BYTES {
            return Err(self.problem("block length exceeds the 64 KiB limit"));
        }
        let Some((block, rest)) = rest.split_at_checked(block_length) else { return Ok(None) };
        let Some(crc) = rest.first_chunk::<4>() else { return Ok(None) };
        if u32::from_le_bytes(*crc) != block_checksum(*prefix, block) {
            return Err(self.problem("block checksum mismatch"));
        }
        Ok(Some((Frame::Block(block), 4 + block_length + 4)))
    }

    fn verify_trailer(
        &mut self,
        trailer: &[u8],
        record_count: u64,
        digest: &[u8; DIGEST_BYTES],
    ) -> Result<(), BackupProblem> {
        // The digest also covers the part of the trailer that precedes it.
        let mut hash = self.hash.clone();
        hash.update(trailer.get(..TRAILER_BYTES - DIGEST_BYTES).unwrap_or_default());
        if hash.finalize().as_slice() != digest {
            return Err(self.problem("SHA-256 mismatch"));
        }
        if record_count != self.records || !self.content.is_empty() {
            return Err(self.problem("the record count does not match the trailer"));
        }
        self.has_ended = true;
        Ok(())
    }

    /// Visits each complete record in the buffered content, and keeps the remainder for the next block.
    fn read_content(&mut self, visit: &mut VisitRecord<'_>) -> Result<(), BackupProblem> {
        let content = std::mem::take(&mut self.content);
        let mut rest = content.as_slice();
        if self.header.is_none() {
            let Some((header, after_header)) = read_header(rest) else {
                // The header always fits in the first block, so more input would not help.
                return Err(self.problem("unreadable header; a newer release may have written it"));
            };
            self.header = Some(header);
            rest = after_header;
        }
        while let Some((key_length, unread)) = rest.split_first_chunk::<4>() {
            let Some((value_length, unread)) = unread.split_first_chunk::<4>() else { break };
            let key_length = u32::from_le_bytes(*key_length) as usize;
            let value_length = u32::from_le_bytes(*value_length) as usize;
            if key_length > MAX_RECORD_BYTES || value_length > MAX_RECORD_BYTES {
                return Err(self.problem("record length exceeds the 64 MiB limit"));
            }
            let Some((key, unread)) = unread.split_at_checked(key_length) else { break };
            let Some((value, unread)) = unread.split_at_checked(value_length) else { break };
            visit(key, value);
            self.records += 1;
            rest = unread;
        }
        self.content = rest.to_vec();
        Ok(())
    }
}

fn read_header(content: &[u8]) -> Option<(BackupHeader, &[u8])> {
    let (length, rest) = content.split_first_chunk::<4>()?;
    let (store, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    let (batch, rest) = rest.split_first_chunk::<8>()?;
    let (time, rest) = rest.split_first_chunk::<8>()?;
    let store = std::str::from_utf8(store).ok()?.parse().ok()?;
    let time = WallTime::from_unix_millis(u64::from_le_bytes(*time));
    Some((BackupHeader { store, batch: u64::from_le_bytes(*batch), time }, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header() -> BackupHeader {
        let store = "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f.12".parse().unwrap();
        BackupHeader { store, batch: 300, time: WallTime::from_unix_millis(1_517_363_399_650) }
    }

    fn write_backup(records: &[(&[u8], &[u8])]) -> Vec<u8> {
        let mut writer = BackupWriter::new(&header());
        let mut bytes = Vec::new();
        for (key, value) in records {
            writer.record(key, value);
            bytes.extend(writer.take());
        }
        bytes.extend(writer.finish());
        bytes
    }

    type Records = Vec<(Vec<u8>, Vec<u8>)>;

    fn read_backup(bytes: &[u8], chunk_size: usize) -> Result<(BackupSummary, Records), BackupProblem> {
        let mut reader = BackupReader::new();
        let mut records = Records::new();
        for chunk in bytes.chunks(chunk_size) {
            reader.feed(chunk, &mut |key, value| records.push((key.to_vec(), value.to_vec())))?;
        }
        Ok((reader.finish()?, records))
    }

    #[test]
    fn backup_round_trips_in_chunks_of_any_size() {
        let long = vec![7; 3 * MAX_BLOCK_BYTES + 5];
        let records: [(&[u8], &[u8]); 3] = [(b"a", b""), (b"b", &long), (b"", b"c")];
        let bytes = write_backup(&records);
        for chunk_size in [1, 3, 65_536, bytes.len()] {
            let (summary, decoded) = read_backup(&bytes, chunk_size).unwrap();
            assert_eq!(summary, BackupSummary { header: header(), records: 3, bytes: bytes.len() as u64 });
            assert!(decoded.iter().map(|(key, value)| (key.as_slice(), value.as_slice())).eq(records));
        }
    }

    #[test]
    fn encoded_bytes_match_the_released_format() {
        let hex = hex::encode(write_backup(&[(b"k", b"v")]));
        let store = hex::encode(header().store.to_string());
        // 27000000           the length of the store id, 39, followed by the id
        // 2c01000000000000   batch 300
        // e20be84961010000   the time
        // 01000000 01000000  the lengths of the key and the value
        // 6b 76              "k" and "v"
        let content = format!("27000000{store}2c01000000000000e20be8496101000001000000010000006b76");
        // The magic number "RBK1", and the block's length, 69.
        assert!(hex.starts_with(&format!("52424b3145000000{content}")), "{hex}");
        // The magic number, the block's length, its content, its CRC-32, and the trailer.
        assert_eq!(hex.len() / 2, 4 + 4 + 69 + 4 + TRAILER_BYTES);
    }

    #[test]
    fn changed_missing_or_extra_bytes_are_detected() {
        let bytes = write_backup(&[(b"key", b"value"), (b"other", b"")]);
        for at in 0..bytes.len() {
            let mut corrupted = bytes.clone();
            corrupted[at] ^= 1;
            assert!(read_backup(&corrupted, 7).is_err(), "byte {at}");
            assert!(read_backup(&bytes[..at], 7).is_err(), "truncated at {at}");
        }
        let longer = [bytes.as_slice(), b"x"].concat();
        let problem = "unexpected data after the end of the backup";
        assert_eq!(read_backup(&longer, 7), Err(BackupProblem { at: bytes.len() as u64, problem }));
        assert_eq!(read_backup(b"RBK2....", 8), Err(BackupProblem { at: 0, problem: "not a Ratified backup" }));
    }
}
