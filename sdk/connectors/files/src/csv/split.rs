//! Splits one record into fields with `csv-core`, and reports the malformed quoting that `csv-core` tolerates.

use std::borrow::Cow;

use csv::ByteRecord;
use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use memchr::{memchr_iter, memchr2};

#[derive(Debug)]
pub(super) struct Splitter {
    parser: Box<Reader>,
    pub(super) delimiter: u8,
    trim: bool,
    quoting: bool,
    escape: Option<u8>,
    scratch: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Split {
    /// The record's length without its line end.
    pub(super) length: usize,
    /// The index and raw text of the first field that continues after its closing quote.
    pub(super) misquoted: Option<(usize, String)>,
}

impl Splitter {
    pub(super) fn new(delimiter: u8, trim: bool, quoting: bool, escape: Option<u8>) -> Self {
        Self {
            parser: Box::new(ReaderBuilder::new().delimiter(delimiter).quoting(quoting).escape(escape).build()),
            delimiter,
            trim,
            quoting,
            escape,
            scratch: Vec::new(),
        }
    }

    /// Appends the cells of a line, copying only those with an escaped quote. `None` if it needs
    /// [`split`](Self::split), as for a line break.
    #[inline]
    pub(super) fn split_line<'a>(&self, mut rest: &'a str, cells: &mut Vec<Cow<'a, str>>) -> Option<()> {
        if self.delimiter == b'"' || (self.trim && self.delimiter == b' ') {
            return None;
        }
        loop {
            let unpadded = if self.trim { rest.trim_start_matches(' ') } else { rest };
            let (cell, after) = match unpadded.strip_prefix('"').filter(|_| self.quoting) {
                Some(quoted) => match self.escape {
                    None => unquote(quoted)?,
                    Some(escape) => {
                        let (value, length) = unescape(quoted.as_bytes(), escape)?;
                        let cell = match value {
                            Cow::Borrowed(value) => Cow::Borrowed(quoted.get(..value.len())?),
                            Cow::Owned(value) => Cow::Owned(String::from_utf8(value).ok()?),
                        };
                        (cell, quoted.get(length..)?)
                    }
                },
                None => {
                    let (cell, after) =
                        rest.split_at_checked(find_near(self.delimiter, rest.as_bytes()).unwrap_or(rest.len()))?;
                    (Cow::Borrowed(if self.trim { cell.trim_ascii() } else { cell }), after)
                }
            };
            cells.push(cell);
            match after.as_bytes().first() {
                None => return Some(()),
                Some(byte) if *byte == self.delimiter => rest = after.get(1..)?,
                Some(_) => return None,
            }
        }
    }

    /// Parses the record that starts at the first byte. `None` if its line end is not within `bytes`.
    pub(super) fn split(&mut self, bytes: &[u8], record: &mut ByteRecord) -> Option<Split> {
        record.clear();
        if self.scratch.len() <= bytes.len() {
            self.scratch.resize(bytes.len() + 1, 0);
        }
        // A fresh parser would strip a byte order mark, which is data here. An empty line turns that off.
        self.parser.reset();
        self.parser.read_field(b"\n", &mut self.scratch);
        let mut rest = bytes;
        let mut misquoted = None;
        loop {
            if self.trim && self.delimiter != b' ' {
                let padding = rest.iter().take_while(|byte| **byte == b' ').count();
                rest = rest.get(padding..).filter(|field| field.starts_with(b"\"")).unwrap_or(rest);
            }
            // To csv-core, empty input means the end of the file.
            if rest.is_empty() {
                return None;
            }
            let (result, read, written) = self.parser.read_field(rest, &mut self.scratch);
            let ReadFieldResult::Field { record_end } = result else { return None };
            let raw = rest.get(..read.checked_sub(1)?)?;
            let mut value = Cow::Borrowed(self.scratch.get(..written)?);
            rest = rest.get(read..)?;
            if let Some(quoted) = raw.trim_ascii_end().strip_prefix(b"\"").filter(|_| self.quoting) {
                let inner = match self.escape {
                    None => quoted_value(raw, self.scratch.get(..written)?).map(Cow::Borrowed),
                    Some(escape) => match unescape(quoted, escape) {
                        Some((inner, length)) if length == quoted.len() => Some(inner),
                        _ => None,
                    },
                };
                match inner {
                    Some(inner) => value = inner,
                    None if misquoted.is_none() => {
                        misquoted = Some((record.len(), String::from_utf8_lossy(raw).into()))
                    }
                    None => {}
                }
            } else if self.trim {
                value = self.scratch.get(..written)?.trim_ascii().into();
            }
            record.push_field(&value);
            if record_end {
                return Some(Split { length: bytes.len() - rest.len() - 1, misquoted });
            }
        }
    }
}

/// Takes the text after an opening quote, and returns the value and the text after its closing quote.
#[inline]
fn unquote(mut rest: &str) -> Option<(Cow<'_, str>, &str)> {
    let mut unescaped = String::new();
    loop {
        let (piece, after) = rest.split_at_checked(find_near(b'"', rest.as_bytes())?)?;
        match after.strip_prefix("\"\"") {
            None if unescaped.is_empty() => return Some((Cow::Borrowed(piece), after.get(1..)?)),
            None => return Some((Cow::Owned(unescaped + piece), after.get(1..)?)),
            Some(more) => {
                unescaped.reserve(piece.len() + 32);
                unescaped.push_str(piece);
                unescaped.push('"');
                rest = more;
            }
        }
    }
}

/// Takes the text after an opening quote, and returns the value and the length up to its closing quote. Unlike in
/// `csv-core`, an escape character stays unless it precedes a quote or itself.
fn unescape(text: &[u8], escape: u8) -> Option<(Cow<'_, [u8]>, usize)> {
    let mut value = Vec::new();
    let mut rest = text;
    loop {
        let (piece, after) = rest.split_at(memchr2(b'"', escape, rest)?);
        let (kept, more) = match after {
            [b'"', b'"', more @ ..] => (b'"', more),
            [b'"', more @ ..] => {
                let value = if value.is_empty() { piece.into() } else { [&value, piece].concat().into() };
                return Some((value, text.len() - more.len()));
            }
            [_, next, more @ ..] if [b'"', escape].contains(next) => (*next, more),
            _ => (escape, after.get(1..)?),
        };
        value.extend_from_slice(piece);
        value.push(kept);
        rest = more;
    }
}

/// Like `memchr`, whose call costs more than searching a short field in place.
#[inline]
fn find_near(wanted: u8, bytes: &[u8]) -> Option<usize> {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let (words, rest) = bytes.as_chunks::<8>();
    for (index, word) in words.iter().enumerate() {
        // Matching bytes become zero, and the lowest zero byte sets the lowest bit of `found`.
        let word = u64::from_le_bytes(*word) ^ (ONES * u64::from(wanted));
        let found = word.wrapping_sub(ONES) & !word & (ONES << 7);
        if found != 0 {
            return Some(8 * index + found.trailing_zeros() as usize / 8);
        }
    }
    rest.iter().position(|byte| *byte == wanted).map(|at| 8 * words.len() + at)
}

/// The value without padding after its closing quote, if quoting it again would give `raw`.
fn quoted_value<'a>(raw: &[u8], value: &'a [u8]) -> Option<&'a [u8]> {
    let quoted = raw.trim_ascii_end();
    let value = value.get(..value.len().checked_sub(raw.len() - quoted.len())?)?;
    (quoted.ends_with(b"\"") && quoted.len() == value.len() + 2 + memchr_iter(b'"', value).count()).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_near_agrees_with_memchr() {
        for (filler, at) in (0..=u8::MAX).flat_map(|filler| (0..20).map(move |at| (filler, at))) {
            let bytes: Vec<_> = (0..19).map(|index| if index == at { b',' } else { filler }).collect();
            assert_eq!(find_near(b',', &bytes), memchr::memchr(b',', &bytes), "{bytes:?}");
        }
    }

    #[test]
    fn a_line_that_is_split_in_place_has_the_cells_of_the_general_parser() {
        let mut accepted = 0;
        let plain =
            [(false, false), (false, true), (true, false), (true, true)].map(|(trim, quoting)| (trim, quoting, None));
        for (trim, quoting, escape) in plain.into_iter().chain([(false, true, Some(b'\\'))]) {
            let mut splitter = Splitter::new(b',', trim, quoting, escape);
            let last = escape.map_or("\t", |_| "\\");
            for number in 0..5_usize.pow(6) {
                let line: String =
                    (0..6).map(|digit| [",", "\"", " ", "é", last][number / 5_usize.pow(digit) % 5]).collect();
                let mut cells = Vec::new();
                let mut record = ByteRecord::new();
                if splitter.split_line(&line, &mut cells).is_some() {
                    let split = splitter.split(format!("{line}\n").as_bytes(), &mut record).unwrap();
                    assert!(
                        split.misquoted.is_none() && cells.iter().map(|cell| cell.as_bytes()).eq(&record),
                        "{line:?}"
                    );
                    accepted += 1;
                }
            }
        }
        assert!(accepted > 40_000, "{accepted}");
    }
}
