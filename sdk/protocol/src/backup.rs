//! A backup of a store as a stream, `RBK1`: what a coordinator sends, what is kept in a file, and what a restore reads.
//!
//! All numbers are little endian. The four bytes `RBK1`; then blocks, each its length (u32, at most 65,536), as many bytes, and
//! the CRC-32 of both; then a length of 0, the number of records (u64), and the SHA-256 of everything before it. The bytes of the
//! blocks, one behind the other, are the header (length of the store id (u32), the store id as text, number of the batch
//! (u64), Unix time in milliseconds (u64)) and the records: length of the key (u32), length of the value (u32), key, value.
//! What the keys and values mean is the coordinator's; each key is there once, in no order.

use sha2::{Digest as _, Sha256};
use thiserror::Error;

use crate::{store::StoreId, value::WallTime};

/// The media type of a backup.
pub const BACKUP_MEDIA_TYPE: &str = "application/vnd.ratified.backup";

const MAGIC: &[u8; 4] = b"RBK1";
const MAX_BLOCK_BYTES: usize = 64 * 1024;
/// No record of a coordinator comes near it.
const MAX_RECORD_BYTES: usize = 64 * 1024 * 1024;
const DIGEST_BYTES: usize = 32;

/// Identifies the source of a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupHeader {
    /// The store and its load count.
    pub store: StoreId,
    /// The number of the last batch included.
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
        writer.push(&length(store.as_bytes()));
        writer.push(store.as_bytes());
        writer.push(&header.batch.to_le_bytes());
        writer.push(&header.time.as_unix_millis().to_le_bytes());
        writer
    }

    /// Adds a record. The caller must keep keys and values below 4 GiB.
    pub fn record(&mut self, key: &[u8], value: &[u8]) {
        self.records += 1;
        for part in [&length(key), &length(value), key, value] {
            self.push(part);
        }
    }

    /// Removes and returns the blocks completed so far.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.ready)
    }

    /// The number of bytes that [`Self::take`] would return.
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

    fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let room = MAX_BLOCK_BYTES - self.block.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.block.extend_from_slice(now);
            bytes = later;
            if self.block.len() == MAX_BLOCK_BYTES {
                self.end_block();
            }
        }
    }

    fn end_block(&mut self) {
        if self.block.is_empty() {
            return;
        }
        let block = std::mem::replace(&mut self.block, Vec::with_capacity(MAX_BLOCK_BYTES));
        let head = length(&block);
        self.emit(&head);
        self.emit(&block);
        self.emit(&check(head, &block).to_le_bytes());
    }

    fn emit(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
        self.ready.extend_from_slice(bytes);
    }
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_le_bytes()
}

fn check(head: [u8; 4], block: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&head);
    crc.update(block);
    crc.finalize()
}

/// A callback that receives a record's key and value.
pub type VisitRecord<'a> = dyn FnMut(&[u8], &[u8]) + 'a;

/// A streaming backup decoder. A backup is verified only once [`BackupReader::finish`] succeeds.
#[derive(Debug, Default)]
pub struct BackupReader {
    /// Bytes of a block that is not whole yet.
    input: Vec<u8>,
    /// Of the blocks, what is not a whole record yet.
    content: Vec<u8>,
    hash: Sha256,
    header: Option<BackupHeader>,
    records: u64,
    /// How many bytes were taken and found right.
    at: u64,
    has_ended: bool,
}

/// A part of the stream, without what surrounds it.
enum Part<'a> {
    Magic,
    Block(&'a [u8]),
    End { count: u64, digest: &'a [u8; DIGEST_BYTES] },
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
        while let Some((part, length)) = self.next_part(rest)? {
            let (whole, later) = rest.split_at(length.min(rest.len()));
            match part {
                Part::Magic => {}
                Part::Block(block) => {
                    self.content.extend_from_slice(block);
                    self.read_content(visit)?;
                }
                Part::End { count, digest } => self.end(whole, count, digest)?,
            }
            self.hash.update(whole);
            (rest, self.at) = (later, self.at + whole.len() as u64);
        }
        self.input = rest.to_vec();
        Ok(())
    }

    /// The header, once it has been decoded.
    pub fn header(&self) -> Option<&BackupHeader> {
        self.header.as_ref()
    }

    /// Signals the end of the input.
    ///
    /// # Errors
    /// The backup is truncated.
    pub fn finish(self) -> Result<BackupSummary, BackupProblem> {
        let cut = self.wrong("the backup is truncated");
        match self.header {
            Some(header) if self.has_ended => Ok(BackupSummary { header, records: self.records, bytes: self.at }),
            _ => Err(cut),
        }
    }

    fn wrong(&self, problem: &'static str) -> BackupProblem {
        BackupProblem { at: self.at, problem }
    }

    /// The part that begins here, and how many bytes it takes; nothing if it is not all there yet.
    fn next_part<'a>(&self, rest: &'a [u8]) -> Result<Option<(Part<'a>, usize)>, BackupProblem> {
        if self.has_ended {
            return if rest.is_empty() {
                Ok(None)
            } else {
                Err(self.wrong("unexpected data after the end of the backup"))
            };
        }
        let Some((head, body)) = rest.split_first_chunk::<4>() else { return Ok(None) };
        if self.at == 0 {
            let is_backup = head == MAGIC;
            return if is_backup { Ok(Some((Part::Magic, 4))) } else { Err(self.wrong("not a Ratified backup")) };
        }
        let bytes = u32::from_le_bytes(*head) as usize;
        if bytes == 0 {
            let end = body.split_first_chunk::<8>().and_then(|(count, rest)| Some((count, rest.first_chunk()?)));
            let end = end.map(|(count, digest)| Part::End { count: u64::from_le_bytes(*count), digest });
            return Ok(end.map(|end| (end, END_BYTES)));
        }
        if bytes > MAX_BLOCK_BYTES {
            return Err(self.wrong("block length exceeds the 64 KiB limit"));
        }
        let whole = body.split_at_checked(bytes).and_then(|(block, rest)| Some((block, rest.first_chunk::<4>()?)));
        let Some((block, crc)) = whole else { return Ok(None) };
        if u32::from_le_bytes(*crc) != check(*head, block) {
            return Err(self.wrong("block checksum mismatch"));
        }
        Ok(Some((Part::Block(block), 4 + bytes + 4)))
    }

    fn end(&mut self, whole: &[u8], count: u64, digest: &[u8; DIGEST_BYTES]) -> Result<(), BackupProblem> {
        let mut hash = self.hash.clone();
        hash.update(whole.get(..END_BYTES - DIGEST_BYTES).unwrap_or_default());
        if hash.finalize().as_slice() != digest {
            return Err(self.wrong("SHA-256 mismatch"));
        }
        if count != self.records || !self.content.is_empty() {
            return Err(self.wrong("the record count does not match the trailer"));
        }
        self.has_ended = true;
        Ok(())
    }

    /// Gives out the whole records among what was read of the blocks.
    fn read_content(&mut self, visit: &mut VisitRecord<'_>) -> Result<(), BackupProblem> {
        let content = std::mem::take(&mut self.content);
        let mut rest = content.as_slice();
        if self.header.is_none() {
            let Some((header, later)) = read_header(rest) else {
                // It is shorter than any block but the last one.
                return Err(self.wrong("unreadable header; a newer release may have written it"));
            };
            (self.header, rest) = (Some(header), later);
        }
        while let Some((keys, later)) = rest.split_first_chunk::<4>() {
            let Some((values, later)) = later.split_first_chunk::<4>() else { break };
            let lengths = [u32::from_le_bytes(*keys) as usize, u32::from_le_bytes(*values) as usize];
            if lengths.iter().any(|length| *length > MAX_RECORD_BYTES) {
                return Err(self.wrong("record length exceeds the 64 MiB limit"));
            }
            let Some((key, later)) = later.split_at_checked(lengths[0]) else { break };
            let Some((value, later)) = later.split_at_checked(lengths[1]) else { break };
            visit(key, value);
            self.records += 1;
            rest = later;
        }
        self.content = rest.to_vec();
        Ok(())
    }
}

/// Bytes of the end of a backup.
const END_BYTES: usize = 4 + 8 + DIGEST_BYTES;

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

    fn written(records: &[(&[u8], &[u8])]) -> Vec<u8> {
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

    fn read(bytes: &[u8], pieces: usize) -> Result<(BackupSummary, Records), BackupProblem> {
        let (mut reader, mut records) = (BackupReader::new(), Records::new());
        for piece in bytes.chunks(pieces) {
            reader.feed(piece, &mut |key, value| records.push((key.to_vec(), value.to_vec())))?;
        }
        Ok((reader.finish()?, records))
    }

    #[test]
    fn a_backup_is_read_as_it_was_written_however_it_is_cut() {
        let long = vec![7; 3 * MAX_BLOCK_BYTES + 5];
        let records: [(&[u8], &[u8]); 3] = [(b"a", b""), (b"b", &long), (b"", b"c")];
        let bytes = written(&records);
        for pieces in [1, 3, 65_536, bytes.len()] {
            let (summary, read) = read(&bytes, pieces).unwrap();
            assert_eq!(summary, BackupSummary { header: header(), records: 3, bytes: bytes.len() as u64 });
            assert!(read.iter().map(|(key, value)| (key.as_slice(), value.as_slice())).eq(records));
        }
    }

    #[test]
    fn a_backup_is_written_as_it_always_was() {
        let hex: String = written(&[(b"k", b"v")]).iter().map(|byte| format!("{byte:02x}")).collect();
        let store: String = header().store.to_string().bytes().map(|byte| format!("{byte:02x}")).collect();
        let content = format!("27000000{store}2c01000000000000e20be8496101000001000000010000006b76");
        assert!(hex.starts_with(&format!("52424b3145000000{content}")), "{hex}");
        assert_eq!(hex.len() / 2, 4 + 4 + 69 + 4 + END_BYTES);
    }

    #[test]
    fn no_byte_can_be_changed_lost_or_added_unnoticed() {
        let bytes = written(&[(b"key", b"value"), (b"other", b"")]);
        for at in 0..bytes.len() {
            let mut wrong = bytes.clone();
            wrong[at] ^= 1;
            assert!(read(&wrong, 7).is_err(), "byte {at}");
            assert!(read(&bytes[..at], 7).is_err(), "cut at {at}");
        }
        let longer = [bytes.as_slice(), b"x"].concat();
        let problem = "unexpected data after the end of the backup";
        assert_eq!(read(&longer, 7), Err(BackupProblem { at: bytes.len() as u64, problem }));
        assert_eq!(read(b"RBK2....", 8), Err(BackupProblem { at: 0, problem: "not a Ratified backup" }));
    }
}
