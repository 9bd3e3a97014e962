//! Buffered bytes of a file, with the position of those consumed.

mod row_file;

use std::{collections::BTreeSet, fs, path::Path, sync::Arc};

use memchr::{memchr, memchr2, memchr2_iter};
use ratified_runtime::author::escaped;

pub(crate) use super::tail::Tail;
use super::{
    content::Content,
    facts::{FileFacts, FileStart},
    format,
    json_array::Arrays,
    json_objects,
    run::{Accepted, Run},
    scratch::Scratch,
    watched::{CHUNK_BYTES, PROGRESS_BYTES, Prefix, Stamp},
};
use crate::{
    MAX_BAD_BYTES,
    error::{FileSourceError, check_not_url, failed},
    position::FilePosition,
};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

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

/// A consumed line.
#[derive(Debug, Default)]
pub(crate) struct Taken {
    /// The line, or its start.
    pub(crate) text: Vec<u8>,
    pub(crate) length: u64,
    pub(crate) has_quote: bool,
    pub(crate) kind: TakenKind,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum TakenKind {
    #[default]
    Line,
    /// A JSON object that shares its line or spans lines.
    Object,
    /// Such an object that is invalid, and starts at this offset. The text may include later records.
    BrokenJson { offset: u64 },
    /// JSON above the limit, which may hold many records.
    LongDocument,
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

#[derive(Debug)]
pub(crate) struct Input {
    facts: Arc<FileFacts>,
    /// Has the content, if the path is the URL of an object.
    download: Option<Arc<Scratch>>,
    file_start: FileStart,
    file: Content,
    /// The offset at which the file is taken to end, in order to repeat an earlier read.
    limit: Option<u64>,
    pub(crate) tail: Tail,
    /// Bytes from `start` on are not consumed yet.
    buffer: Vec<u8>,
    start: usize,
    /// Stays set until [`Self::poll`], so that one batch sees one end of the file.
    is_at_end: bool,
    taken: Prefix,
    ends: LineEnds,
    /// The length of the byte order mark, if there is one.
    text_start: u64,
    /// The ends of records that were taken before their line end was complete.
    early_ends: EarlyOffsets,
    /// The starts of JSON lines that were taken as truncated before the next lines had arrived.
    pub(crate) early_bad_lines: EarlyOffsets,
    /// The offset of the last JSON object's end that stands for a line end.
    object_end: Option<u64>,
    /// The memory of the rows that were taken from a binary file, which its offsets do not show.
    pub(crate) decoded_bytes: u64,
}

impl Input {
    pub(crate) fn open(path: &Path, tail: Tail) -> Result<Self, FileSourceError> {
        check_not_url(path)?;
        Self::open_from(path, None, tail)
    }

    /// Opens the same content again, at its start.
    pub(crate) fn reopen(&self, tail: Tail) -> Result<Self, FileSourceError> {
        Self::open_from(self.path(), self.download.clone(), tail)
    }

    pub(crate) fn open_from(path: &Path, download: Option<Arc<Scratch>>, tail: Tail) -> Result<Self, FileSourceError> {
        let local = download.as_ref().map_or(path, |download| download.path());
        // Opening a pipe without a writer would block.
        if !fs::metadata(local).map_err(failed(path))?.is_file() {
            return Err(FileSourceError::NotAFile { path: path.to_owned() });
        }
        let mut input = Self {
            facts: Arc::new(FileFacts::new(path)),
            file_start: FileStart::default(),
            limit: None,
            file: Content::open(local, tail).map_err(failed(path))?,
            download,
            tail,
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
        };
        input.start_line()?;
        Ok(input)
    }

    /// Moves to a position and verifies its checksum, in time proportional to the distance. A job that has begun to
    /// read an array as lines continues that way.
    pub(crate) fn seek(&mut self, to: &FilePosition) -> Result<(), FileSourceError> {
        match self.seek_in_text(to) {
            Err(changed @ FileSourceError::Changed { .. }) if self.file.is_array() => {
                let mut lines = self.reopen(Tail { arrays: Arrays::Never, ..self.tail })?;
                lines.seek_in_text(to).map(|()| *self = lines).map_err(|_| changed)
            }
            sought => sought,
        }
    }

    /// Lines are counted again, because release 8c024a7 stored positions between `\r` and `\n` with one line fewer.
    fn seek_in_text(&mut self, to: &FilePosition) -> Result<(), FileSourceError> {
        self.poll();
        let target = Prefix { length: to.offset, crc32: to.crc32 };
        if to.offset < self.taken.length {
            self.rewind(target).map_err(failed(&self.facts.path))?;
        }
        while self.taken.length < to.offset && self.peek()?.is_some() {
            let before = self.taken.length;
            self.take(usize::try_from(to.offset - before).unwrap_or(usize::MAX).min(self.ahead().len()));
            if before / PROGRESS_BYTES != self.taken.length / PROGRESS_BYTES {
                let path = self.path().display();
                let done = self.taken.length;
                tracing::info!(path = %escaped(&path), done, total = to.offset, "verifying the bytes before the resume position");
            }
        }
        if self.taken.length < to.offset && self.is_truncated() {
            let why = "the compressed data is truncated; run again when the file is complete";
            return Err(failed(&self.facts.path)(std::io::Error::other(why)));
        }
        if self.taken != target {
            return Err(FileSourceError::Changed { path: self.path().to_owned(), at: *to });
        }
        // Only the position knows how many JSON objects precede it.
        if self.tail.objects.is_some() && !(self.ends.last == Some(b'\r') && self.ends.count == to.lines + 1) {
            self.set_lines(to.lines);
        }
        self.start_line().map(drop)
    }

    /// Moves back only if the target's checksum, continued over the bytes in between, gives the current one.
    fn rewind(&mut self, target: Prefix) -> std::io::Result<()> {
        let mut last = None;
        self.file.scan(target.length.saturating_sub(1)..target.length, |byte| last = byte.last().copied())?;
        let mut prefix = target;
        let mut between = LineEnds { count: 0, last };
        self.file.scan(target.length..self.taken.length, |chunk| {
            prefix.extend(chunk);
            between.extend(chunk);
        })?;
        if prefix == self.taken {
            self.ends = LineEnds { count: self.ends.count.saturating_sub(between.count), last };
            self.taken = target;
            self.buffer.clear();
            self.start = 0;
        }
        Ok(())
    }

    /// Allows reading past the end of the file as last seen.
    pub(crate) fn poll(&mut self) {
        self.is_at_end = false;
    }

    pub(crate) fn path(&self) -> &Path {
        &self.facts.path
    }

    pub(crate) fn facts(&self) -> &Arc<FileFacts> {
        &self.facts
    }

    pub(crate) fn set_letter_path(&mut self, path: &Path) {
        Arc::make_mut(&mut self.facts).letter_path = Some(path.into());
    }

    pub(crate) fn set_header(&mut self, header: super::facts::CsvHeader) {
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

    pub(crate) fn is_truncated(&self) -> bool {
        match &self.file {
            Content::Plain(_) => false,
            Content::Decoded(file) => file.is_truncated,
            Content::Rows(index) => index.is_incomplete(),
        }
    }

    /// Whether a file that has just been opened looks like JSON. The dead letter of a CSV row opens with its header.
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
        match &self.file {
            Content::Plain(file) => file.stamp(),
            Content::Decoded(file) => file.stamp(),
            Content::Rows(index) => index.stamp,
        }
    }

    /// Whether the record that was taken last shows an encoding that the source should have declared.
    pub(crate) fn needs_encoding(&self, record: &[u8]) -> bool {
        let Err(error) = str::from_utf8(record) else { return false };
        // Half a character at the end is no evidence if the record may have been cut there.
        let may_be_cut = self.is_inside_line() || self.tail.objects.is_some() || record.len() >= MAX_BAD_BYTES;
        self.tail.encoding.is_none() && (error.error_len().is_some() || !may_be_cut)
    }

    /// The checksum of the next line that is not empty, or of its start if it is long. `None` if it is incomplete.
    pub(crate) fn first_line(&mut self) -> Option<u32> {
        if let Content::Rows(index) = &self.file {
            return index.first_row()?.first().copied();
        }
        self.first_text().map(crc32fast::hash)
    }

    /// What [`first_line`](Self::first_line) would be in an export with fewer columns.
    pub(crate) fn narrower_first_lines(&mut self) -> Vec<u32> {
        if let Content::Rows(index) = &self.file {
            return index.first_row().unwrap_or_default();
        }
        let text = self.first_text().unwrap_or_default();
        let end: &[u8] = if text.starts_with(b"{") { b"}" } else { b"" };
        let cuts = text.iter().enumerate().filter(|(_, byte)| b",;\t|".contains(byte));
        cuts.map(|(at, _)| crc32fast::hash(&[text.split_at(at).0, end].concat())).collect()
    }

    fn first_text(&mut self) -> Option<&[u8]> {
        const MAX_BYTES: usize = 1024;
        while self.ahead().len() < 2 * MAX_BYTES && self.more().ok()? {}
        let text = self.ahead().trim_ascii_start();
        let object = self.tail.objects.and_then(|_| json_objects::first_length(text));
        text.get(..object.or(memchr2(b'\n', b'\r', text)).unwrap_or(usize::MAX).min(MAX_BYTES))
    }

    /// Consumes the rest of a line of which a part was read. `None` if it is still incomplete.
    pub(crate) fn finish_line(&mut self) -> Result<Option<FilePosition>, FileSourceError> {
        while self.peek()?.is_some() {
            if let Some(length) = memchr2(b'\n', b'\r', self.ahead()) {
                return self.take_with_line_end(length).map(|()| Some(self.position()));
            }
            self.take(self.ahead().len());
        }
        Ok(None)
    }

    /// Consumes the rest of the file, and returns its end.
    pub(crate) fn skip_all(&mut self) -> Result<FilePosition, FileSourceError> {
        while self.peek()?.is_some() {
            self.take(self.ahead().len());
        }
        Ok(self.position())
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
    pub(crate) fn prefetch(&mut self, bytes: usize) -> Result<(), FileSourceError> {
        self.start_line()?;
        while matches!(self.file, Content::Plain(_)) && self.ahead().len() < bytes && self.more()? {}
        Ok(())
    }

    /// The buffered lines. Empty where a replay must end a record before its line end.
    pub(crate) fn run(&mut self) -> Result<Run<'_>, FileSourceError> {
        self.start_line()?;
        let is_regular = self.early_ends.0.last().is_none_or(|end| *end <= self.taken.length);
        Ok(Run { bytes: if is_regular { self.ahead() } else { &[] }, first_line: self.ends.count + 1 })
    }

    pub(crate) fn take_run(&mut self, accepted: Accepted) -> &[u8] {
        let taken = self.buffer.get(self.start..self.start + accepted.bytes).unwrap_or_default();
        self.taken.extend(taken);
        self.ends =
            LineEnds { count: self.ends.count + accepted.lines as u64, last: taken.last().copied().or(self.ends.last) };
        self.start += taken.len();
        taken
    }

    pub(crate) fn position(&self) -> FilePosition {
        let lines = self.ends.count + u64::from(self.is_inside_line());
        FilePosition { offset: self.taken.length, lines, crc32: self.taken.crc32 }
    }

    /// Corrects the line count of the position.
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

    fn peek(&mut self) -> Result<Option<u8>, FileSourceError> {
        if self.ahead().is_empty() {
            self.more()?;
        }
        Ok(self.ahead().first().copied())
    }

    /// Buffers more bytes; false at the end of the file.
    pub(crate) fn more(&mut self) -> Result<bool, FileSourceError> {
        while !self.is_at_end {
            self.buffer.drain(..self.start);
            self.start = 0;
            // Doubling keeps the repeated parsing of a long record linear.
            let offset = self.taken.length + self.buffer.len() as u64;
            let wanted = self.buffer.len().max(CHUNK_BYTES);
            let known_length = self.file.length();
            let allowed = self.limit.map_or(wanted, |limit| limit.saturating_sub(offset).min(wanted as u64) as usize);
            let read = self
                .file
                .read(offset, allowed, &mut self.buffer, self.tail.follow)
                .map_err(failed(&self.facts.path))?;
            let read =
                read.ok_or_else(|| FileSourceError::Changed { path: self.path().to_owned(), at: self.position() })?;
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

    /// Consumes `length` bytes and the line end after them.
    pub(crate) fn take_with_line_end(&mut self, length: usize) -> Result<(), FileSourceError> {
        let end = self.taken.length + length as u64;
        if let Some(&early) = self.early_ends.0.range(end..=end + 1).find(|early| **early > self.taken.length) {
            self.take(length + usize::from(early > end));
            return Ok(());
        }
        self.take(length + 1);
        if self.ends.last == Some(b'\r') && self.peek()?.is_none() {
            self.take_rest();
        }
        self.complete_crlf()
    }

    /// Ends a record at the end of the file.
    pub(crate) fn take_rest(&mut self) {
        self.take(self.ahead().len());
        self.early_ends.insert(self.taken.length);
    }

    pub(crate) fn take_last_object(&mut self) {
        self.take_rest();
        self.object_end = (self.ends.last == Some(b'}')).then_some(self.taken.length);
    }

    fn complete_crlf(&mut self) -> Result<(), FileSourceError> {
        if self.ends.last == Some(b'\r') && self.peek()? == Some(b'\n') {
            self.take(1);
        }
        Ok(())
    }

    /// Skips the byte order mark or a line end that arrived late, and returns the first byte of the next line.
    pub(crate) fn start_line(&mut self) -> Result<Option<u8>, FileSourceError> {
        if self.taken.length == 0 {
            let known_length = self.length();
            while self.ahead().len() < CHUNK_BYTES && self.more()? {}
            // The file was still empty when it was opened.
            if self.tail.arrays.may_split() && known_length < 2 && self.length() >= 2 {
                *self = self.reopen(self.tail)?;
                return self.peek();
            }
            format::check(self.path(), self.ahead())?;
            if self.ahead().starts_with(BYTE_ORDER_MARK) {
                self.take(BYTE_ORDER_MARK.len());
                self.text_start = self.taken.length;
            }
        }
        if self.ends.last == Some(b'}') && self.tail.objects.is_some() && json_objects::precedes_object(self)? {
            self.ends = LineEnds { count: self.ends.count + 1, last: Some(b'\n') };
            self.object_end = Some(self.taken.length);
        }
        if self.is_inside_line() {
            match self.peek()? {
                None => {}
                Some(b'\r' | b'\n') => self.take(1),
                Some(_) => {
                    return Err(FileSourceError::Grown { path: self.path().to_owned(), offset: self.taken.length });
                }
            }
        }
        self.complete_crlf()?;
        self.peek()
    }

    /// Whether the end of the file completes a last line that has no line end.
    pub(crate) fn accepts_open_line(&self) -> Result<bool, FileSourceError> {
        if self.limit.is_some() || self.tail.follow || self.tail.require_line_end {
            return Ok(self.limit.is_some());
        }
        let has_grown = match &self.file {
            Content::Decoded(file) if file.codec.is_some() => return Ok(true),
            Content::Rows(_) => return Ok(true),
            Content::Decoded(file) => file.has_grown(self.tail.settle),
            Content::Plain(file) => file.has_grown(self.tail.settle),
        };
        match has_grown.map_err(failed(&self.facts.path))? {
            true if !self.tail.is_revisited => Err(FileSourceError::StillWritten { path: self.path().to_owned() }),
            true => Ok(false),
            // A directory has checked that when it listed the file.
            false if self.tail.is_revisited || self.download.is_some() => Ok(true),
            false => Ok(!fs::metadata(self.path()).is_ok_and(|file| super::writers::has_writer(&file))),
        }
    }

    /// Consumes a line and keeps at most `kept` bytes of it. `None` if no complete line is left.
    pub(crate) fn take_line(&mut self, kept: usize) -> Result<Option<Taken>, FileSourceError> {
        if self.start_line()?.is_none() {
            return Ok(None);
        }
        match self.tail.objects {
            Some(limit) => json_objects::take(self, limit, kept),
            None => self.take_plain_line(kept),
        }
    }

    pub(crate) fn take_plain_line(&mut self, kept: usize) -> Result<Option<Taken>, FileSourceError> {
        let start = self.position();
        let mut line = Taken::default();
        loop {
            let end = memchr2(b'\n', b'\r', self.ahead());
            let (text, _) = self.ahead().split_at(end.unwrap_or(self.ahead().len()));
            let length = text.len();
            line.text.extend_from_slice(text.get(..kept - line.text.len()).unwrap_or(text));
            line.has_quote |= memchr(b'"', text).is_some();
            line.length += length as u64;
            if end.is_some() {
                self.take_with_line_end(length)?;
                return Ok(Some(line));
            }
            self.take(length);
            if !self.more()? {
                break;
            }
        }
        if !self.accepts_open_line()? {
            return self.seek(&start).map(|()| None);
        }
        self.take_rest();
        Ok(Some(line))
    }
}
