//! Compressed files, files in other encodings and JSON arrays, read at offsets of their UTF-8 text.
//!
//! The checksums of gzip and zstd come last, so a file is decoded once to verify it before any record is read.

use std::{
    fmt,
    fs::{self, File},
    io::{self, Read, Seek as _, SeekFrom, Write as _},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use encoding_rs::Encoding;
use ratified_runtime::author::escaped;

use super::{
    encoding::{self, AlreadyUtf8, Converter, TextEncoding},
    json_array::Elements,
    plain_file::{CHUNK_BYTES, PAUSE_FACTOR, PROGRESS_BYTES, Prefix, Stamp, for_each_chunk},
    read_options::ReadOptions,
};

/// Enough to recognize a format.
pub(crate) const START_BYTES: u64 = 16;

/// Up to this offset, going back decompresses the file again. Beyond it, going back also starts a [`Spool`].
const MAX_RESTART_BYTES: u64 = 256 * 1024;
const SPOOL_BYTES: u64 = if cfg!(test) { 200_000 } else { 256 * 1024 * 1024 };

type Decoder = Box<dyn Read + Send>;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Codec {
    name: &'static str,
    extension: &'static str,
    is_signature: fn(&[u8]) -> bool,
    decoder: fn(File) -> io::Result<Decoder>,
}

const CODECS: &[Codec] = &[
    #[cfg(feature = "gzip")]
    Codec {
        name: "gzip",
        extension: "gz",
        is_signature: |start| start.starts_with(b"\x1f\x8b\x08"),
        decoder: |file| Ok(Box::new(super::gzip::Members::new(io::BufReader::with_capacity(CHUNK_BYTES, file)))),
    },
    #[cfg(feature = "zstd")]
    Codec {
        name: "zstd",
        extension: "zst",
        // pzstd starts with a skippable frame.
        is_signature: |start| matches!(start, [0x28, 0xb5, 0x2f, 0xfd] | [0x50..=0x5f, 0x2a, 0x4d, 0x18]),
        decoder: |file| Ok(Box::new(zstd::Decoder::new(file)?)),
    },
];

impl Codec {
    /// Decides by the first four bytes, or by the extension if they are not written yet.
    pub(crate) fn detect(path: &Path, start: &[u8]) -> Option<Self> {
        let is_named = |codec: &Self| start.len() < 4 && path.extension().is_some_and(|found| found == codec.extension);
        CODECS.iter().copied().find(|codec| (codec.is_signature)(start.get(..4).unwrap_or(start)) || is_named(codec))
    }
}

pub(crate) struct DecodedFile {
    path: PathBuf,
    pub(crate) codec: Option<Codec>,
    declared: Option<TextEncoding>, // The encoding that the program has set.
    /// The encoding that is converted.
    encoding: Option<&'static Encoding>,
    /// The text has one line for each element of a JSON array.
    pub(crate) is_array: bool,
    /// The file's metadata when it was opened. `stamp` has that of the last verification.
    opened: Stamp,
    /// A truncated file is waited for.
    follow: bool,
    pub(crate) is_truncated: bool,
    stamp: Stamp,
    /// The length and checksum of the text that was decoded to its end without an error. `read` goes no further.
    verified: Prefix,
    next_check: Instant, // Until then, a followed file that has only grown is not verified again.
    /// The mutex is never locked. It keeps the sources `Sync` and unwind safe.
    decoder: Mutex<Decoder>,
    /// The offset in the text that `decoder` has reached.
    decoded: u64,
    spool: Option<Spool>,
}

impl fmt::Debug for DecodedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DecodedFile").field("path", &self.path).finish_non_exhaustive()
    }
}

impl DecodedFile {
    pub(crate) fn open(path: &Path, codec: Option<Codec>, options: ReadOptions) -> io::Result<Self> {
        let ReadOptions { encoding: declared, follow, arrays, .. } = options;
        let stamp = Stamp::of(&fs::metadata(path)?);
        let mut file = Self {
            path: path.to_owned(),
            codec,
            declared,
            encoding: None,
            is_array: false,
            opened: stamp,
            follow,
            is_truncated: false,
            stamp,
            verified: Prefix::default(),
            next_check: Instant::now(),
            decoder: Mutex::new(Box::new(io::empty())),
            decoded: 0,
            spool: None,
        };
        // `splits` tells whether the text is a JSON array whose elements are the records. `verify` reports any error.
        file.is_array = arrays.splits(|| file.new_decoder()).unwrap_or(false);
        file.verify()?;
        Ok(file)
    }

    pub(crate) fn length(&self) -> u64 {
        self.verified.length
    }

    pub(crate) fn stamp(&self) -> Stamp {
        self.stamp
    }

    /// Whether the file has grown since it was opened. Waits until its last write is `settle` old.
    pub(crate) fn has_grown(&self, settle: Duration) -> io::Result<bool> {
        std::thread::sleep(settle.saturating_sub(self.stamp.age()));
        Ok(Stamp::of(&fs::metadata(&self.path)?).extends(&self.opened))
    }

    fn explain(&self, error: io::Error) -> io::Error {
        let why = match error.kind() {
            _ if error.raw_os_error().is_some() => return error,
            _ if error.get_ref().is_some_and(|cause| cause.is::<AlreadyUtf8>()) => return error,
            io::ErrorKind::UnexpectedEof => "is truncated; run again when the file is complete".to_owned(),
            io::ErrorKind::InvalidData if self.is_array => format!("is invalid ({error}); correct the file"),
            _ => format!("cannot be decompressed ({error}); restore the file"),
        };
        let name = match self.codec {
            Some(codec) => codec.name,
            None if self.is_array => "JSON",
            None => self.encoding.map_or("text", Encoding::name),
        };
        io::Error::new(error.kind(), format!("the {name} data {why}"))
    }

    /// Whether the text still starts with the verified bytes. An append is checked once those have been read.
    pub(crate) fn is_intact(&mut self, is_at_end: bool) -> io::Result<bool> {
        let now = Stamp::of(&fs::metadata(&self.path)?);
        let may_wait = !is_at_end || (self.follow && Instant::now() < self.next_check);
        if now == self.stamp || (now.extends(&self.stamp) && may_wait) {
            return Ok(true);
        }
        self.stamp = now;
        self.verify()
    }

    /// Decompresses the whole file. Returns whether it starts with the bytes verified before.
    fn verify(&mut self) -> io::Result<bool> {
        let started = Instant::now();
        let mut text = Prefix::default();
        let mut decoder = self.new_decoder()?;
        // A decoding error here leaves `text` too short, and so counts as a change. Only an I/O error is returned.
        if let Err(error) = self.measure((&mut decoder).take(self.verified.length), &mut text)
            && error.raw_os_error().is_some()
        {
            return Err(error);
        }
        if text != self.verified {
            return Ok(false);
        }
        let rest = self.measure(decoder, &mut text);
        self.is_truncated = rest.is_err();
        match rest {
            Ok(()) => self.verified = text,
            Err(error) if self.follow && error.kind() == io::ErrorKind::UnexpectedEof => {
                tracing::warn!(path = %escaped(self.path.display()), "waiting for the rest of a truncated file");
            }
            Err(error) => return Err(error),
        }
        self.next_check = Instant::now() + started.elapsed() * PAUSE_FACTOR;
        self.restart()?;
        Ok(true)
    }

    fn measure(&self, decoder: impl Read, text: &mut Prefix) -> io::Result<()> {
        let add = |chunk: &[u8]| {
            text.extend(chunk);
            if text.length >= PROGRESS_BYTES && text.length % PROGRESS_BYTES < chunk.len() as u64 {
                tracing::info!(path = %escaped(self.path.display()), done = text.length, "verifying a compressed file");
            }
        };
        for_each_chunk(decoder, add).map_err(|error| self.explain(error))
    }

    /// The bytes before any conversion of their encoding.
    fn decompressed(&self) -> io::Result<Decoder> {
        let file = File::open(&self.path)?;
        match self.codec {
            Some(codec) => (codec.decoder)(file),
            None => Ok(Box::new(file)),
        }
    }

    fn new_decoder(&mut self) -> io::Result<Decoder> {
        let mut bytes = self.decompressed()?;
        let mut start = Vec::new();
        if (&mut bytes).take(START_BYTES).read_to_end(&mut start).is_err() {
            // The caller meets the error again.
            return self.decompressed();
        }
        self.encoding = encoding::to_convert(&start, self.declared);
        let bytes = io::Cursor::new(start).chain(bytes);
        let text: Decoder = match self.encoding {
            Some(encoding) => Box::new(Converter::new(bytes, encoding)),
            None => Box::new(bytes),
        };
        Ok(if self.is_array { Box::new(Elements::new(text)) } else { text })
    }

    fn restart(&mut self) -> io::Result<()> {
        self.decoder = Mutex::new(self.new_decoder()?);
        self.decoded = 0;
        Ok(())
    }

    /// Appends up to `length` verified bytes to `buffer`.
    pub(crate) fn read(&mut self, offset: u64, length: usize, buffer: &mut Vec<u8>) -> io::Result<usize> {
        let before = buffer.len();
        let end = self.verified.length.min(offset + length as u64);
        if offset >= end {
            return Ok(0);
        }
        match &mut self.spool {
            _ if offset >= self.decoded => {}
            Some(spool) if self.decoded - offset <= SPOOL_BYTES => spool.read(offset, end.min(self.decoded), buffer)?,
            _ => {
                self.spool = if offset > MAX_RESTART_BYTES { tempfile::tempfile().ok().map(Spool) } else { None };
                if !self.is_intact(false)? {
                    return Err(io::Error::new(io::ErrorKind::NotFound, "another file has taken its name"));
                }
                self.restart()?;
            }
        }
        while self.decoded < offset {
            self.decode(offset.min(self.decoded + CHUNK_BYTES as u64), buffer)?;
            buffer.truncate(before);
        }
        self.decode(end, buffer)?;
        Ok(buffer.len() - before)
    }

    fn decode(&mut self, until: u64, buffer: &mut Vec<u8>) -> io::Result<()> {
        let start = buffer.len();
        buffer.resize(start + until.saturating_sub(self.decoded) as usize, 0);
        let new = buffer.split_at_mut(start).1;
        let decoded = self.decoder.get_mut().unwrap_or_else(PoisonError::into_inner).read_exact(new);
        decoded.map_err(|error| self.explain(error))?;
        // Without temporary disk space, going back is only slower.
        self.spool.take_if(|spool| spool.write(self.decoded, new).is_err());
        self.decoded += new.len() as u64;
        Ok(())
    }
}

/// The text decoded last, as a ring in a temporary file. A job goes back for each rejected record, which would
/// otherwise take quadratic time.
struct Spool(File);

impl Spool {
    /// Returns how many of `length` bytes lie before the end of the ring.
    fn seek(&mut self, offset: u64, length: u64) -> io::Result<u64> {
        Ok(length.min(SPOOL_BYTES - self.0.seek(SeekFrom::Start(offset % SPOOL_BYTES))?))
    }

    fn write(&mut self, mut offset: u64, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (piece, rest) = bytes.split_at(self.seek(offset, bytes.len() as u64)? as usize);
            self.0.write_all(piece)?;
            offset += piece.len() as u64;
            bytes = rest;
        }
        Ok(())
    }

    fn read(&mut self, mut offset: u64, end: u64, buffer: &mut Vec<u8>) -> io::Result<()> {
        while offset < end {
            let start = buffer.len();
            let length = self.seek(offset, end - offset)?;
            buffer.resize(start + length as usize, 0);
            self.0.read_exact(buffer.split_at_mut(start).1)?;
            offset += length;
        }
        Ok(())
    }
}
