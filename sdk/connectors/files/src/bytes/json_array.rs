//! Presents a JSON array as a text with one element per line, so that positions work as they do for JSON Lines.

use std::{
    cell::Cell,
    io::{self, BufRead, BufReader, Read},
};

use serde::{
    Deserializer,
    de::{DeserializeOwned, Error as _, Visitor, value::Error},
    forward_to_deserialize_any,
};

use super::{encoding::BYTE_ORDER_MARK, plain_file::CHUNK_BYTES};

/// Whether a source takes the elements of an array for its records.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Arrays {
    /// It reads lines, and each may be an array.
    #[default]
    Never,
    Always,
    /// It depends on the record type, whose code runs only once a file has turned out to be an array.
    ByType {
        fit: fn() -> Fit,
        /// Splits even if the type could hold the whole array. Releases up to 0.4.0 read that as one record.
        is_preferred: bool,
    },
}

/// What a record type can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fit {
    Sequence,
    Element,
    Either,
}

impl Fit {
    fn of<T: DeserializeOwned>() -> Self {
        let found = Cell::new(Self::Either);
        let _ = T::deserialize(Probe(&found));
        found.get()
    }
}

impl Arrays {
    pub(crate) fn of<T: DeserializeOwned>() -> Self {
        Self::ByType { fit: Fit::of::<T>, is_preferred: true }
    }

    /// Splits only if the record type cannot hold an array. For input that may have lines which are arrays.
    pub(crate) fn if_certain(self) -> Self {
        match self {
            Self::ByType { fit, .. } => Self::ByType { fit, is_preferred: false },
            other => other,
        }
    }

    pub(crate) fn may_split(self) -> bool {
        !matches!(self, Self::Never)
    }

    /// Whether this text is an array whose elements are the records.
    pub(crate) fn splits<R: Read>(self, open: impl FnOnce() -> io::Result<R>) -> io::Result<bool> {
        Ok(self.may_split() && is_array(open()?)? && self.wants_elements())
    }

    /// Whether the elements are the records, given that the file is an array.
    pub(crate) fn wants_elements(self) -> bool {
        match self {
            Self::Never => false,
            Self::Always => true,
            Self::ByType { fit, is_preferred } => fit() == Fit::Element || (is_preferred && fit() == Fit::Either),
        }
    }
}

/// Notes what a type asks for.
struct Probe<'a>(&'a Cell<Fit>);

macro_rules! expects {
    ($fit:ident: $($method:ident($($argument:ty),*)),*) => {
        $(fn $method<V: Visitor<'de>>(self, $(_: $argument,)* visitor: V) -> Result<V::Value, Error> {
            self.0.set(Fit::$fit);
            self.deserialize_any(visitor)
        })*
    };
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("there is no value"))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    expects!(Element: deserialize_map(), deserialize_struct(&'static str, &'static [&'static str]),
        deserialize_enum(&'static str, &'static [&'static str]));
    expects!(Sequence: deserialize_seq(), deserialize_tuple(usize), deserialize_tuple_struct(&'static str, usize));
    forward_to_deserialize_any!(bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit
        unit_struct identifier ignored_any);
}

/// Whether a text is an array of objects. It is not if its first line is a whole array, and more follows.
fn is_array(text: impl Read) -> io::Result<bool> {
    let mut text = BufReader::new(text);
    let start = text.fill_buf()?;
    let Some(rest) = start.strip_prefix(BYTE_ORDER_MARK).unwrap_or(start).trim_ascii_start().strip_prefix(b"[") else {
        return Ok(false);
    };
    if !matches!(rest.iter().find(|byte| !b" \t".contains(byte)), Some(b'{' | b']' | b'\r' | b'\n')) {
        return Ok(false);
    }
    let mut scanner = Scanner::default();
    let mut lines = Vec::new();
    while let chunk @ [_, ..] = text.fill_buf()? {
        let length = chunk.len();
        if scanner.scan(chunk, &mut lines).is_err() || scanner.spans_lines {
            return Ok(scanner.spans_lines);
        }
        lines.clear();
        text.consume(length);
    }
    Ok(true)
}

/// Appends an object without the spaces between its tokens. `false` if it is evidently invalid.
pub(crate) fn compact(object: &[u8], out: &mut Vec<u8>) -> bool {
    let mut scanner = Scanner { depth: 1, ..Scanner::default() };
    scanner.scan(object, out).is_ok() && scanner.depth == 1 && scanner.elements == 0
}

pub(crate) struct Elements<R> {
    text: BufReader<R>,
    scanner: Scanner,
    lines: io::Cursor<Vec<u8>>,
}

impl<R: Read> Elements<R> {
    pub(crate) fn new(text: R) -> Self {
        let text = BufReader::with_capacity(CHUNK_BYTES, text);
        Self { text, scanner: Scanner::default(), lines: Default::default() }
    }
}

impl<R: Read> Read for Elements<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.lines.fill_buf()?.is_empty() {
            let chunk = self.text.fill_buf()?;
            if chunk.is_empty() {
                return if self.scanner.is_closed { Ok(0) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
            }
            self.lines.set_position(0);
            self.lines.get_mut().clear();
            let length = chunk.len();
            self.scanner.scan(chunk, self.lines.get_mut())?;
            self.text.consume(length);
        }
        self.lines.read(out)
    }
}

/// Finds the ends of elements, and drops the spaces between tokens. The parser of each line checks the rest.
#[derive(Default)]
struct Scanner {
    depth: u64,
    is_in_string: bool,
    is_escaped: bool,
    /// The last byte of the present element, or 0 before its first.
    last: u8,
    follows_space: bool,
    spans_lines: bool,
    is_closed: bool,
    elements: u64,
}

impl Scanner {
    fn scan(&mut self, chunk: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        for &byte in chunk {
            if self.is_in_string {
                if matches!(byte, b'\r' | b'\n') {
                    return Err(self.invalid("a string is not closed on its line"));
                }
                self.is_in_string = self.is_escaped || byte != b'"';
                self.is_escaped = !self.is_escaped && byte == b'\\';
                out.push(byte);
                continue;
            }
            match (byte, self.depth) {
                (b' ' | b'\t' | b'\r' | b'\n', depth) => {
                    self.follows_space = true;
                    self.spans_lines |= depth > 0 && matches!(byte, b'\r' | b'\n');
                }
                _ if self.is_closed => return Err(self.invalid("more text follows the array")),
                (b'[', 0) => self.depth = 1,
                // Only a byte order mark precedes the array.
                (_, 0) => {}
                (b',' | b']', 1) => {
                    if std::mem::take(&mut self.last) != 0 {
                        self.elements += 1;
                        out.push(b'\n');
                    }
                    self.is_closed = byte == b']';
                    if self.is_closed {
                        self.depth = 0;
                    }
                }
                (b'}', 1) => return Err(self.invalid("a brace is not opened")),
                _ => self.copy(byte, out),
            }
        }
        Ok(())
    }

    fn copy(&mut self, byte: u8, out: &mut Vec<u8>) {
        let is_word = |byte: u8| !b"\0{}[],:\"".contains(&byte);
        // `1 2` must not become a valid number.
        if std::mem::take(&mut self.follows_space) && is_word(self.last) && is_word(byte) {
            out.push(b' ');
        }
        match byte {
            b'"' => self.is_in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
        self.last = byte;
        out.push(byte);
    }

    fn invalid(&self, why: &str) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, format!("{why}, after {} elements", self.elements))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    fn lines(text: &str) -> io::Result<String> {
        io::read_to_string(Elements::new(text.as_bytes()))
    }

    #[test]
    fn each_element_is_one_line_with_its_values_as_written() {
        let text = "\u{feff}[\r\n {\"a b\": [1.50, \"],\\\\\"],\n  \"c\": \"\\\" }\"},\n {\"n\": 1 2}, null\n]\n";
        assert_eq!(lines(text).unwrap(), "{\"a b\":[1.50,\"],\\\\\"],\"c\":\"\\\" }\"}\n{\"n\":1 2}\nnull\n");
        assert_eq!(lines("[ ]").unwrap(), "");
    }

    #[test]
    fn a_cut_or_broken_array_is_an_error() {
        assert_eq!(lines("[{},{").unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        for broken in ["[\n{}]\n[{}]", "[{\"a\n\":1}]", "[{}},{}]"] {
            assert_eq!(lines(broken).unwrap_err().kind(), io::ErrorKind::InvalidData, "{broken}");
        }
    }

    #[test]
    fn lines_that_are_arrays_are_not_one_array() {
        for (text, expected) in [
            ("[{\"a\":1},{\"a\":2}]\n", true),
            ("[\n1]", true),
            ("[{\"a\":1},\n{", true),
            ("[]", true),
            ("[{\"a\":1}]\n[{\"a\":2}]\n", false),
            ("[1,2]\n", false),
            ("{\"a\":[{}]}", false),
        ] {
            assert_eq!(is_array(text.as_bytes()).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn a_sequence_type_reads_lines() {
        let found = [Fit::of::<HashMap<String, u8>>(), Fit::of::<serde_json::Value>(), Fit::of::<Vec<u8>>()];
        assert_eq!(found, [Fit::Element, Fit::Either, Fit::Sequence]);
    }
}
