//! [`Input`], the buffered text of a file from which every format reads. To *take* bytes is to consume them, which
//! advances the position and its checksum. A *replay* reads taken text again, and must find the same records.

mod binary;
mod first_line;
mod lines;
mod seek;

use std::{collections::BTreeSet, fs, path::Path, sync::Arc};

use memchr::memchr2_iter;

pub(crate) use self::lines::{Taken, TakenKind};
use super::{
    buffered_lines::{Accepted, Run},
    content::Content,
    letter_context::{CsvHeader, FileFacts, FileStart},
    plain_file::{CHUNK_BYTES, Prefix, Stamp},
    read_options::ReadOptions,
    scratch::Scratch,
};
use crate::{
    MAX_BAD_BYTES,
    error::{FileSourceError, Result, check_not_url, failed},
    position::FilePosition,
};

/// Counts line ends across chunks; `\r\n` is one.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct LineEnds {
    pub(crate) count: u64,
    last: Option<u8>,
}

impl LineEnds {
    pub(crate) fn extend(&mut self, bytes: &[u8]) {
        let before = |at: usize| at.checked_sub(1).map_or(self.last, |at| bytes.get(at).copied());
        let is_new = |at: &usize| bytes.get(*at) == Some(&b'\r') || before(*at) != Some(b'\r');
        self.count += memchr2_iter(b'\n', b'\r', bytes).filter(is_new).count() as u64;
        self.last = bytes.last().copied().or(self.last);
    }
}

/// The last offsets at which the end of the file has decided where a record ends. A replay must decide alike, although
/// the file may have grown.
#[derive(Debug, Default)]
pub(crate) struct EarlyOffsets(BTreeSet<u64>);

impl EarlyOffsets {
    const MAX: usize = 16 * 1024;

    pub(crate) fn insert(&mut self, offset: u64) {
        self.0.insert(offset);
        if self.0.len() > Self::MAX {
            self.0.pop_first();
        }
    }

    pub(crate) fn contains(&self, offset: u64) -> bool {
        self.0.contains(&offset)
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct MalformedHeader {
    /// The first malformed line.
    pub(crate) line: u64,
    /// The offset of the first row.
    pub(crate) end: u64,
}

#[derive(Debug)]
pub(crate) struct Input {
    facts: Arc<FileFacts>, // The path, the CSV header and a checksum of the start, which dead letters carry.
    /// Has the content, if the path is the URL of an object.
    download: Option<Arc<Scratch>>,
    file_start: FileStart, // Collects the first bytes for that checksum.
    file: Content,
    /// The offset at which the file is taken to end, in order to repeat an earlier read.
    limit: Option<u64>,
    pub(crate) options: ReadOptions,
    /// Bytes from `start` on are not consumed yet.
    buffer: Vec<u8>,
    start: usize,
    /// Stays set until [`Self::poll`], so that one batch sees one end of the file.
    is_at_end: bool,
    /// The length and checksum of the consumed text. `ends` counts its line ends.
    taken: Prefix,
    ends: LineEnds,
    /// The length of the byte order mark, if there is one.
    text_start: u64,
    /// The ends of records that were taken before their line end was complete. A replay must end them there too.
    early_ends: EarlyOffsets,
    /// The starts of JSON lines that were taken as truncated before the next lines had arrived.
    pub(crate) early_bad_lines: EarlyOffsets,
    /// The offset of the last JSON object's end that stands for a line end.
    object_end: Option<u64>,
    /// The memory of the rows that were taken from a binary file, which its offsets do not show.
    pub(crate) decoded_bytes: u64,
    /// Set if the CSV header, or a line above it, needs a declared encoding.
    pub(crate) malformed_header: Option<MalformedHeader>,
    /// Whether a job has passed this text before, so that broken JSON in it must not stop it again.
    pub(crate) is_rereading: bool,
}

impl Input {
    pub(crate) fn open(path: &Path, options: ReadOptions) -> Result<Self> {
        check_not_url(path)?;
        Self::open_from(path, None, options)
    }

    pub(crate) fn reopen(&self, options: ReadOptions) -> Result<Self> {
        Self::open_from(self.path(), self.download.clone(), options)
    }

    pub(crate) fn open_from(path: &Path, download: Option<Arc<Scratch>>, options: ReadOptions) -> Result<Self> {
        let local = download.as_ref().map_or(path, |download| download.path());
        // Opening a pipe without a writer would block.
        if !fs::metadata(local).map_err(failed(path))?.is_file() {
            return Err(FileSourceError::NotAFile { path: path.to_owned() });
        }
        let mut input = Self {
            facts: Arc::new(FileFacts::new(path)),
            file_start: FileStart::default(),
            limit: None,
            file: Content::open(local, options).map_err(failed(path))?,
            download,
            options,
            buffer: Vec::new(),
            start: 0,
            is_at_end: false,
            taken: Prefix::default(),
            ends: LineEnds::default(),
            text_start: 0,
            early_ends: EarlyOffsets::default(),
            early_bad_lines: EarlyOffsets::default(),
            object_end: None,
            decoded_bytes: 0,
            malformed_header: None,
            is_rereading: false,
        };
        input.start_line()?; // Buffers the first chunk, and skips a byte order mark.
        Ok(input)
    }

    /// Allows reading past the end of the file as last seen.
    pub(crate) fn poll(&mut self) {
        self.is_at_end = false;
    }

    pub(crate) fn path(&self) -> &Path {
        &self.facts.path
    }

    fn changed(&self, at: FilePosition) -> FileSourceError {
        FileSourceError::Changed { path: self.path().to_owned(), at }
    }

    pub(crate) fn facts(&self) -> &Arc<FileFacts> {
        &self.facts
    }

    pub(crate) fn set_letter_path(&mut self, path: &Path) {
        Arc::make_mut(&mut self.facts).letter_path = Some(path.into());
    }

    pub(crate) fn set_header(&mut self, header: CsvHeader) {
        Arc::make_mut(&mut self.facts).header = Some(Arc::new(header));
    }

    /// The length of the text, or the offset of `last_record` if only blank lines follow it.
    pub(crate) fn text_length(&self, last_record: &FilePosition) -> u64 {
        let is_buffered = self.taken.length + self.ahead().len() as u64 >= self.length();
        if is_buffered && self.ahead().trim_ascii_start().is_empty() { last_record.offset } else { self.length() }
    }

    /// The length of the text at the last check.
    pub(crate) fn length(&self) -> u64 {
        self.file.length()
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.taken.length >= self.length() && !self.is_truncated()
    }

    /// Whether a decoded or binary file cannot be read to its end, as when it is incomplete.
    pub(crate) fn is_truncated(&self) -> bool {
        self.file.is_truncated()
    }

    /// Whether a file that has just been opened looks like JSON. One with a preset header is a CSV row's dead letter.
    pub(crate) fn is_json(&self) -> bool {
        let name = self.path().file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let is_named = name.split('.').skip(1).any(|part| ["json", "jsonl", "ndjson"].contains(&part));
        let start = self.ahead().trim_ascii_start().first();
        self.facts.header.is_none() && (is_named || self.file.is_array() || start.is_none_or(|byte| *byte == b'{'))
    }

    pub(crate) fn is_compressed(&self) -> bool {
        matches!(&self.file, Content::Decoded(file) if file.codec.is_some())
    }

    /// The file's metadata at the last check.
    pub(crate) fn stamp(&self) -> Stamp {
        self.file.stamp()
    }

    /// Whether the record that was taken last shows an encoding that the source should have declared.
    pub(crate) fn needs_encoding(&self, record: &[u8]) -> bool {
        let Err(error) = str::from_utf8(record) else { return false };
        // Half a character at the end is no evidence if the record may have been cut there.
        let may_be_cut = self.is_inside_line() || self.options.json_limit.is_some() || record.len() >= MAX_BAD_BYTES;
        self.options.encoding.is_none() && (error.error_len().is_some() || !may_be_cut)
    }

    pub(crate) fn skip_all(&mut self) -> Result<FilePosition> {
        self.take_until(u64::MAX)?;
        Ok(self.position())
    }

    /// Consumes the bytes before an offset, as far as the file has them.
    fn take_until(&mut self, offset: u64) -> Result<()> {
        while self.taken.length < offset && self.peek()?.is_some() {
            self.take((offset - self.taken.length).min(self.ahead().len() as u64) as usize);
        }
        Ok(())
    }

    /// Hides everything from an offset on, and returns the previous limit.
    pub(crate) fn end_at(&mut self, limit: Option<u64>) -> Option<u64> {
        self.buffer.truncate(self.start);
        self.poll();
        std::mem::replace(&mut self.limit, limit)
    }

    pub(crate) fn forget_early_ends(&mut self) {
        self.early_ends = EarlyOffsets::default();
        self.early_bad_lines = EarlyOffsets::default();
    }

    /// Buffers this many bytes if the file has them. A decoded file is not read ahead, because its damage must be
    /// reported only after the records before it.
    pub(crate) fn prefetch(&mut self, bytes: usize) -> Result<()> {
        self.start_line()?;
        while matches!(self.file, Content::Plain(_)) && self.ahead().len() < bytes && self.more()? {}
        Ok(())
    }

    /// The buffered lines. Empty where a replay must end a record before its line end.
    pub(crate) fn run(&mut self) -> Result<Run<'_>> {
        self.start_line()?;
        let is_regular = self.early_ends.0.last().is_none_or(|end| *end <= self.taken.length);
        Ok(Run { bytes: if is_regular { self.ahead() } else { &[] }, first_line: self.ends.count + 1 })
    }

    pub(crate) fn take_run(&mut self, accepted: Accepted) -> &[u8] {
        let taken = self.buffer.get(self.start..self.start + accepted.bytes).unwrap_or_default();
        self.taken.extend(taken);
        self.ends.count += accepted.lines as u64;
        self.ends.last = taken.last().copied().or(self.ends.last);
        self.start += taken.len();
        taken
    }

    pub(crate) fn position(&self) -> FilePosition {
        let lines = self.ends.count + u64::from(self.is_inside_line());
        FilePosition { offset: self.taken.length, lines, crc32: self.taken.crc32 }
    }

    pub(crate) fn set_lines(&mut self, lines: u64) {
        self.ends.count = lines.saturating_sub(u64::from(self.is_inside_line()));
    }

    pub(crate) fn follows_object(&self) -> bool {
        self.object_end == Some(self.taken.length)
    }

    /// Whether the last record was taken as complete although its writer may continue it.
    pub(crate) fn may_be_cut(&self) -> bool {
        self.is_inside_line() && self.is_exhausted() && self.download.is_none() && !self.follows_object()
    }

    pub(crate) fn is_inside_line(&self) -> bool {
        self.taken.length > self.text_start && !matches!(self.ends.last, Some(b'\r' | b'\n'))
    }

    /// Bytes that are buffered and not consumed.
    pub(crate) fn ahead(&self) -> &[u8] {
        self.buffer.get(self.start..).unwrap_or_default()
    }

    pub(crate) fn ahead_up_to(&self, bytes: usize) -> &[u8] {
        self.ahead().get(..bytes).unwrap_or(self.ahead())
    }

    fn peek(&mut self) -> Result<Option<u8>> {
        if self.ahead().is_empty() {
            self.more()?;
        }
        Ok(self.ahead().first().copied())
    }

    /// Buffers more bytes; false at the end of the file.
    pub(crate) fn more(&mut self) -> Result<bool> {
        while !self.is_at_end {
            self.buffer.drain(..self.start);
            self.start = 0;
            let offset = self.taken.length + self.buffer.len() as u64;
            // Doubling keeps the repeated parsing of a long record linear.
            let wanted = self.buffer.len().max(CHUNK_BYTES);
            let known_length = self.file.length();
            let allowed = self.limit.map_or(wanted, |limit| limit.saturating_sub(offset).min(wanted as u64) as usize);
            let read = self.file.read(offset, allowed, &mut self.buffer).map_err(failed(&self.facts.path))?;
            // The bytes that were read must be unchanged on disk. The check of a growing file may wait for its end.
            if !self.file.is_intact(read < allowed, self.options.follow).map_err(failed(&self.facts.path))? {
                return Err(self.changed(self.position()));
            }
            self.is_at_end = read < wanted && self.file.length() == known_length;
            if read > 0 {
                let bytes = self.buffer.get(self.buffer.len() - read..).unwrap_or_default();
                self.file_start.extend(offset, bytes, &mut self.facts);
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn take(&mut self, bytes: usize) {
        let taken = self.buffer.get(self.start..).and_then(|ahead| ahead.get(..bytes)).unwrap_or_default();
        self.taken.extend(taken);
        self.ends.extend(taken);
        self.start += taken.len();
    }
}
