//! Converts other encodings to UTF-8, and recognizes a file that is not in the expected one.

use std::{
    io::{self, BufRead as _, BufReader, Read},
    path::Path,
    str::FromStr,
};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use ratified_runtime::author::escaped;
use thiserror::Error;

use super::{
    format,
    watched::{CHUNK_BYTES, PROGRESS_BYTES},
};

/// Replaces a malformed sequence. It is not UTF-8, so its record is unreadable rather than changed.
const MALFORMED: u8 = 0xff;
/// This many lines of one kind decide a file's encoding.
const ENOUGH_LINES: u64 = 1000;

/// The character encoding of a file. Parse it from a [WHATWG label](https://encoding.spec.whatwg.org/#names-and-labels)
/// such as `latin1`, `shift_jis` or `utf-16le`.
///
/// A file is scanned for its encoding before its first record. The job stops and commits none of the file in two cases:
///
/// * Two or more lines are in a legacy encoding, and they outnumber the lines with UTF-8 characters.
/// * The file is UTF-8, although another encoding is set.
///
/// Otherwise a malformed line is a dead letter. `encoding(TextEncoding::UTF_8)` skips the scan. So does a `CsvSource`
/// or `LineSource` that is read outside a job, or through `CustomSource`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextEncoding(&'static Encoding);

impl TextEncoding {
    /// UTF-8. Declaring it makes every other line an unreadable record, however many there are.
    pub const UTF_8: Self = Self(UTF_8);
    /// The default of Windows in Western Europe and the Americas. It includes ISO 8859-1.
    pub const WINDOWS_1252: Self = Self(WINDOWS_1252);
}

/// A text is not the label of a [`TextEncoding`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("unknown encoding {0:?}; use a label such as utf-8, utf-16le, windows-1252, iso-8859-2, shift_jis or gbk")]
pub struct UnknownEncoding(String);

impl FromStr for TextEncoding {
    type Err = UnknownEncoding;

    fn from_str(label: &str) -> Result<Self, UnknownEncoding> {
        Encoding::for_label_no_replacement(label.as_bytes()).map(Self).ok_or_else(|| UnknownEncoding(label.to_owned()))
    }
}

/// The encoding to convert from, given a file's first bytes. A byte order mark overrides the declaration.
pub(crate) fn to_convert(start: &[u8], declared: Option<TextEncoding>) -> Option<&'static Encoding> {
    let is_text = |encoding: &&Encoding| is_utf16(encoding) || format::check(Path::new(""), start).is_ok();
    match Encoding::for_bom(start) {
        _ if start.starts_with(b"\xff\xfe\0\0") => None,
        Some((marked, _)) => Some(marked),
        None => declared.map(|declared| declared.0).filter(is_text),
    }
    .filter(|encoding| *encoding != UTF_8)
}

pub(crate) fn is_utf16(encoding: &Encoding) -> bool {
    encoding == UTF_16LE || encoding == UTF_16BE
}

/// Reads text of another encoding as UTF-8, without its byte order mark.
pub(crate) struct Converter<R> {
    input: BufReader<R>,
    decoder: Decoder,
    output: Vec<u8>,
    /// The part of `output` that has not been returned yet.
    pending: std::ops::Range<usize>,
    has_ended: bool,
}

impl<R: Read> Converter<R> {
    pub(crate) fn new(input: R, encoding: &'static Encoding) -> Self {
        let input = BufReader::with_capacity(CHUNK_BYTES, input);
        let decoder = encoding.new_decoder_with_bom_removal();
        Self { input, decoder, output: vec![0; CHUNK_BYTES], pending: 0..0, has_ended: false }
    }

    fn convert(&mut self) -> io::Result<()> {
        let input = self.input.fill_buf()?;
        let is_last = input.is_empty();
        let (output, _) = self.output.split_at_mut(CHUNK_BYTES - 1);
        let (result, read, written) = self.decoder.decode_to_utf8_without_replacement(input, output, is_last);
        self.input.consume(read);
        self.pending = 0..written;
        match (result, self.output.get_mut(written)) {
            (DecoderResult::Malformed(..), _) if is_last => return Err(io::ErrorKind::UnexpectedEof.into()),
            (DecoderResult::Malformed(..), Some(next)) => (*next, self.pending.end) = (MALFORMED, written + 1),
            (result, _) => self.has_ended = is_last && result == DecoderResult::InputEmpty,
        }
        Ok(())
    }
}

impl<R: Read> Read for Converter<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.pending.is_empty() && !self.has_ended {
            self.convert()?;
        }
        let read = self.output.get(self.pending.clone()).unwrap_or_default().read(buffer)?;
        self.pending.start += read;
        Ok(read)
    }
}

/// Counts the lines that are not ASCII.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Census {
    utf8: u64,
    /// Lines that look like text in a legacy encoding, unlike binary garbage.
    legacy: u64,
}

impl Census {
    /// Reads until the result is certain.
    pub(crate) fn of(path: &Path, input: impl Read) -> io::Result<Self> {
        let mut census = Self::default();
        let mut input = BufReader::with_capacity(CHUNK_BYTES, input);
        let mut done = 0;
        while !census.is_decided()
            && let chunk @ [_, ..] = input.fill_buf()?
        {
            let length = chunk.len();
            census.add(chunk);
            input.consume(length);
            done += length as u64;
            if done >= PROGRESS_BYTES && done % PROGRESS_BYTES < length as u64 {
                tracing::info!(path = %escaped(path.display()), done, "checking the encoding of a file");
            }
        }
        Ok(census)
    }

    fn is_decided(self) -> bool {
        self.utf8.max(self.legacy) >= ENOUGH_LINES
    }

    /// A chunk may start and end inside a character.
    pub(crate) fn add(&mut self, chunk: &[u8]) {
        if self.is_decided() || chunk.is_ascii() {
            return;
        }
        let (_, chunk) = chunk.split_at(chunk.iter().take(3).take_while(|byte| (0x80..0xc0).contains(*byte)).count());
        let mut lines = chunk.split(|byte| matches!(byte, b'\n' | b'\r')).peekable();
        while let Some(line) = lines.next() {
            match str::from_utf8(line) {
                Ok(text) => self.utf8 += u64::from(!text.is_ascii()),
                Err(error) if error.error_len().is_none() && lines.peek().is_none() => {}
                Err(_) => {
                    let has_control = line.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t');
                    self.legacy += u64::from(!has_control && line.iter().any(|byte| (0x80..0xfe).contains(byte)));
                }
            }
        }
    }

    /// One bad line may be damage, so it takes two.
    pub(crate) fn is_legacy(self) -> bool {
        self.legacy > self.utf8.max(1)
    }

    /// Legacy text is almost never valid UTF-8 by chance.
    pub(crate) fn is_utf8(self) -> bool {
        self.utf8 > 4 * self.legacy
    }
}
