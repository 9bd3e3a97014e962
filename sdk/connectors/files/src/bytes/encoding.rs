//! Converts other encodings to UTF-8 with `encoding_rs`.
//!
//! [`Converter`] takes the place of `encoding_rs_io`, whose reader replaces malformed input with U+FFFD. That would
//! load a changed record without an error. It also replaces half a character at the end of a growing file, so that
//! text which a position has counted would change later.

use std::{
    io::{self, BufRead as _, BufReader, Read},
    str::FromStr,
};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use thiserror::Error;

use super::{plain_file::CHUNK_BYTES, signatures};

pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Replaces a malformed sequence. It is not UTF-8, so its record is unreadable rather than changed.
const MALFORMED: u8 = 0xff;

/// The character encoding of a file. Parse it from a [WHATWG label](https://encoding.spec.whatwg.org/#names-and-labels)
/// such as `latin1`, `shift_jis` or `utf-16le`.
///
/// A byte order mark decides the encoding. Otherwise the declared one applies, or else UTF-8. A UTF-8 file stops the
/// job if a legacy encoding is declared. One legacy encoding is not told from another.
///
/// Without a declared encoding, a malformed line [stops the job](crate::FileSourceError::Encoding). With one, it is a
/// dead letter. A `CsvSource` or `LineSource` that is read outside a job, or through `CustomSource`, always returns it
/// as a bad row or line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextEncoding(&'static Encoding);

impl TextEncoding {
    /// UTF-8. Declaring it makes a malformed line a dead letter.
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
    let encoding = match Encoding::for_bom(start) {
        // The mark of UTF-32, which is not supported, starts like that of UTF-16.
        _ if start.starts_with(b"\xff\xfe\0\0") => return None,
        Some((marked, _)) => marked,
        None => declared?.0,
    };
    // A conversion would hide the signature of a binary format.
    let is_text = encoding == UTF_16LE || encoding == UTF_16BE || signatures::detect(start).is_none();
    (is_text && encoding != UTF_8).then_some(encoding)
}

/// The error of a [`Converter`] whose input is UTF-8 already.
#[derive(Debug, Error)]
#[error(
    "this is UTF-8 text, but the source declares {0}; remove that setting, or give the file a byte order mark. If \
    it is {0} after all, first convert it with iconv"
)]
pub(super) struct AlreadyUtf8(&'static str);

/// Counts the sequences of bytes that are not ASCII. A legacy decoder accepts UTF-8 text, and garbles it.
#[derive(Debug, Default)]
struct Utf8Evidence {
    characters: usize,
    malformed: usize,
    /// The end of the last chunk, if the next one may complete a character there.
    unfinished: Vec<u8>,
}

impl Utf8Evidence {
    fn add(&mut self, chunk: &[u8]) {
        if self.unfinished.is_empty() && chunk.is_ascii() {
            return;
        }
        let bytes = [&self.unfinished, chunk].concat();
        let mut last_malformed: &[u8] = &[];
        for piece in bytes.utf8_chunks() {
            self.characters += piece.valid().bytes().filter(|byte| *byte >= 0xc0).count();
            if !last_malformed.is_empty() {
                self.malformed += 1;
            }
            last_malformed = piece.invalid();
        }
        self.unfinished = last_malformed.to_vec();
    }

    /// A UTF-8 file may have some damage, and legacy text has some UTF-8 sequences by chance.
    fn is_utf8(&self) -> bool {
        self.characters > 4 * self.malformed
    }
}

/// Reads text of another encoding as UTF-8, without its byte order mark. Fails at its end with [`AlreadyUtf8`].
pub(crate) struct Converter<R> {
    input: BufReader<R>,
    decoder: Decoder,
    evidence: Utf8Evidence,
    output: Vec<u8>,
    /// The number of bytes of `output` that have been read.
    returned: usize,
    has_ended: bool,
}

impl<R: Read> Converter<R> {
    pub(crate) fn new(input: R, encoding: &'static Encoding) -> Self {
        let input = BufReader::with_capacity(CHUNK_BYTES, input);
        let decoder = encoding.new_decoder_with_bom_removal();
        Self { input, decoder, evidence: Utf8Evidence::default(), output: Vec::new(), returned: 0, has_ended: false }
    }

    fn convert(&mut self) -> io::Result<()> {
        let input = self.input.fill_buf()?;
        let is_last = input.is_empty();
        if is_last && self.evidence.is_utf8() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, AlreadyUtf8(self.decoder.encoding().name())));
        }
        // One byte stays free for `MALFORMED`.
        self.output.resize(CHUNK_BYTES - 1, 0);
        let (result, read, written) = self.decoder.decode_to_utf8_without_replacement(input, &mut self.output, is_last);
        // UTF-16 has no such evidence: many of its characters are valid UTF-8.
        if self.decoder.encoding().is_ascii_compatible() {
            self.evidence.add(input.split_at(read).0);
        }
        self.input.consume(read);
        self.output.truncate(written);
        self.returned = 0;
        match result {
            // The file ends inside a character.
            DecoderResult::Malformed(..) if is_last => return Err(io::ErrorKind::UnexpectedEof.into()),
            DecoderResult::Malformed(..) => self.output.push(MALFORMED),
            DecoderResult::InputEmpty => self.has_ended = is_last,
            DecoderResult::OutputFull => {}
        }
        Ok(())
    }
}

impl<R: Read> Read for Converter<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.returned == self.output.len() && !self.has_ended {
            self.convert()?;
        }
        let read = self.output.get(self.returned..).unwrap_or_default().read(buffer)?;
        self.returned += read;
        Ok(read)
    }
}
