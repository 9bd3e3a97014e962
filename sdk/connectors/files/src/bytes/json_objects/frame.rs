//! Finds the end of a JSON object that is not a line of its own. No I/O.

use memchr::{memchr, memchr2, memchr3};

use super::{
    broken,
    text::{Incomplete, Text},
};

/// What a text starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frame {
    /// An ordinary line, which may be invalid.
    Line,
    /// An object of this length that precedes another on its line, spans lines, or ends the text. Also an array that
    /// spans lines.
    Object(usize),
    /// Invalid text of this length, which is not an ordinary line.
    Broken(usize),
    Incomplete,
}

/// What follows an object, apart from blanks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum After {
    Object,
    /// At this offset.
    LineEnd(usize),
    Other,
    Nothing,
}

impl After {
    #[inline]
    pub(super) fn of(rest: &[u8]) -> Self {
        let blanks = blanks(rest);
        match rest.get(blanks) {
            Some(b'{') => Self::Object,
            Some(b'\r' | b'\n') => Self::LineEnd(blanks),
            Some(_) => Self::Other,
            None => Self::Nothing,
        }
    }
}

#[inline]
pub(super) fn blanks(text: &[u8]) -> usize {
    text.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count()
}

pub(super) fn line_end(text: &[u8]) -> Option<usize> {
    memchr2(b'\n', b'\r', text)
}

/// With `is_whole`, nothing follows the text, and the result is never `Incomplete`.
pub(super) fn frame(bytes: &[u8], is_whole: bool) -> Frame {
    try_frame(Text { bytes, is_whole }).unwrap_or(Frame::Incomplete)
}

fn try_frame(text: Text<'_>) -> Result<Frame, Incomplete> {
    let first_end = line_end(text.bytes).unwrap_or(text.bytes.len());
    let Some(first) = text.bytes.split_at(first_end).0.trim_ascii_start().first() else {
        return text.line_end(0).map(|_| Frame::Line);
    };
    if let Some(length) = text.record_end(0)? {
        let is_line = *first != b'{' || matches!(After::of(text.rest(length)), After::LineEnd(_));
        return Ok(if is_line && length <= first_end { Frame::Line } else { Frame::Object(length) });
    }
    let length = broken::extent(text)?.length;
    Ok(if length == first_end { Frame::Line } else { Frame::Broken(length) })
}

/// Frames an incomplete text that has reached the size limit. `None` if its first value is too long, rather than the
/// text that was examined after it.
pub(super) fn frame_at_limit(bytes: &[u8]) -> Option<Frame> {
    if After::of(bytes) == After::Object && (Text { bytes, is_whole: false }).value_end(0).is_err() {
        return None;
    }
    let is_document = line_end(bytes).is_none() && matches!(bytes.trim_ascii_start(), [] | [b'{' | b'[', ..]);
    match frame(bytes, true) {
        Frame::Line if !is_document => Some(Frame::Line),
        Frame::Broken(length) if !bytes.split_at(length).1.trim_ascii().is_empty() || !may_continue(bytes) => {
            Some(Frame::Broken(length))
        }
        _ => None,
    }
}

/// Whether to wait for more of the first value in the rest of a growing file. A torn line never holds up a later
/// record.
pub(super) fn may_continue(bytes: &[u8]) -> bool {
    let Ok(extent) = broken::extent(Text { bytes, is_whole: true }) else { return true };
    let rest = bytes.split_at(extent.length).1;
    let next = rest.trim_ascii_start();
    if next.is_empty() {
        return extent.is_open || rest.is_empty();
    }
    // Without indentation, only the text after a value shows that it is nested.
    let may_be_nested = extent.is_open && !extent.is_indented;
    let is_joined = After::of(rest) == After::Object;
    match (Text { bytes: next, is_whole: false }).record_end(0) {
        Ok(Some(_)) => false,
        Err(Incomplete) if may_be_nested => true,
        _ => !is_joined && line_end(next).is_none(),
    }
}

/// Counts the braces outside strings, across chunks.
#[derive(Debug, Default)]
pub(super) struct Braces {
    depth: u64,
    is_in_string: bool,
    is_escaped: bool,
}

impl Braces {
    /// The length up to the brace that closes the first one.
    pub(super) fn end(&mut self, chunk: &[u8]) -> Option<usize> {
        self.end_of::<b'{', b'}'>(chunk)
    }

    pub(super) fn end_of<const OPEN: u8, const CLOSE: u8>(&mut self, chunk: &[u8]) -> Option<usize> {
        for (at, byte) in chunk.iter().enumerate() {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.is_in_string,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if *byte == OPEN && !self.is_in_string => self.depth += 1,
                _ if *byte == CLOSE && !self.is_in_string && self.depth <= 1 => return Some(at + 1),
                _ if *byte == CLOSE && !self.is_in_string => self.depth -= 1,
                _ => {}
            }
        }
        None
    }
}

/// The length of an object on one line that precedes another, found faster than by [`frame`]. It may be too short for
/// invalid JSON, which its parser then rejects.
#[inline]
pub(super) fn joined_length(text: &[u8]) -> Option<usize> {
    let mut length = 0;
    loop {
        length += memchr3(b'}', b'\n', b'\r', text.get(length..)?)? + 1;
        let (object, rest) = text.split_at(length);
        if !object.ends_with(b"}") {
            return None;
        }
        if After::of(rest) == After::Object {
            // Without an early exit, the compiler vectorizes this loop.
            let is_in_string = object.iter().fold(0_u8, |odd, byte| odd ^ u8::from(*byte == b'"')) == 1;
            return (!is_in_string && memchr(b'\\', object).is_none()).then_some(length).or_else(|| {
                Braces::default().end(text).filter(|end| {
                    let (object, rest) = text.split_at(*end);
                    After::of(rest) == After::Object && line_end(object).is_none()
                })
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IgnoredAny;

    use super::*;

    /// `|` marks the end of an object, and `!` that of a broken one.
    #[test]
    fn a_frame_is_the_same_however_much_of_the_text_has_arrived() {
        for marked in [
            r#"{"a":"}{\"}{"}|{"b":1}"#,
            r#" {"a":{"b":[{},{}]},"c":"\\"}| {"#,
            r#"{"a":1,,}!{"b":1}"#,
            r#"{"a":"cut{"b":1}!{"c":1}{"d":1}"#,
            r#"{"a":"}{}{"#,
            "{\"a\":NaN,\"b\":[\n  {\"c\":1}\n]}!\n{}",
            "{\n\"a\": NaN,\n\"b\": [\n{\n\"c\": 1\n}\n]\n}!\n{}",
            "{\n\"a\": NaN,\n\"b\": \"}\\\"}\\\\\"\n}!\n{}",
            " {\"a\":1,\n {\"a\":2}\n",
            "{\r\n  \"a\": [\r\n{}, \"}\"]\r\n}|\r\n{",
            "{\n  \"a\": 1\n}|{\n",
            "{\"rows\":[\n{\"a\":1},\n{\"a\":2}\n]}|",
            "{\n  \"a\": [\n    {\"b\": 1}\n  ],\n\n}!\n{\n",
            "{\n  \"a\": \"open\n}!{\n",
            "{\n  \"a\": 1,!\n{\n",
            "{\n  \"a\": 1\n},!\n{\n",
            "{\n  \"a\":!\n",
            "{\"a\":1}\n{\"a\":2}{\"a\":3}",
            "{\"a\":\n{\"a\":2}\n{\"a\":3}\n",
            "{\"a\":[\n{\"a\":2}\n",
            "{\"a\":\"x{\"a\":2}\n",
            "{\n{\"a\":2}\n",
            "{\"a\":1},{\"a\":2}\n",
            "[{}]{}\n",
        ] {
            let expected = marked.find('|').map(Frame::Object).or(marked.find('!').map(Frame::Broken));
            let text = marked.replace(['|', '!'], "").into_bytes();
            assert_eq!(frame(&text, true), expected.unwrap_or(Frame::Line), "{marked:?}");
            for length in 0..=text.len() {
                let found = frame(&text[..length], false);
                assert!([Frame::Incomplete, frame(&text, true)].contains(&found), "{marked:?} {length}: {found:?}");
                let is_valid = |end: &usize| serde_json::from_slice::<IgnoredAny>(&text[..*end]).is_ok();
                let joined = joined_length(&text[..length]).filter(is_valid);
                assert!(joined.is_none_or(|end| found == Frame::Object(end)), "{marked:?}");
            }
        }
    }
}
