//! Finds the end of a JSON object that is not a line of its own. No I/O.

use memchr::{memchr, memchr2, memchr3};
use serde::de::IgnoredAny;

/// What a text starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frame {
    /// An ordinary line, which may be invalid.
    Line,
    /// An object of this length that precedes another on its line, spans lines, or ends the text.
    Object(usize),
    /// An indented object of this length that is invalid.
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
fn blanks(text: &[u8]) -> usize {
    text.iter().take_while(|byte| matches!(byte, b' ' | b'\t')).count()
}

pub(super) fn line_end(text: &[u8]) -> Option<usize> {
    memchr2(b'\n', b'\r', text)
}

/// With `is_whole`, nothing follows the text, and the result is never `Incomplete`.
pub(super) fn frame(text: &[u8], is_whole: bool) -> Frame {
    let unfinished = if is_whole { Frame::Line } else { Frame::Incomplete };
    let first_end = line_end(text);
    match text.get(blanks(text)) {
        Some(b'{') => {}
        Some(b'[') | None if first_end.is_none() => return unfinished,
        _ => return Frame::Line,
    }
    let (first_line, _) = text.split_at(first_end.unwrap_or(text.len()));
    if let Some(length) = Braces::default().end(first_line) {
        return match After::of(text.split_at(length).1) {
            After::Nothing if !is_whole => Frame::Incomplete,
            After::Object | After::Nothing => Frame::Object(length),
            After::LineEnd(_) | After::Other => Frame::Line,
        };
    }
    if first_end.is_none() {
        return unfinished;
    }
    // Only valid JSON may span lines, so that a broken line never takes the next one with it.
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    match (values.next(), After::of(text.split_at(values.byte_offset()).1)) {
        (Some(Ok(_)), After::Nothing) if !is_whole => Frame::Incomplete,
        (Some(Ok(_)), After::Object | After::LineEnd(_) | After::Nothing) => Frame::Object(values.byte_offset()),
        (Some(Err(error)), _) if error.is_eof() && !is_whole => Frame::Incomplete,
        _ if first_line.trim_ascii() == b"{" => broken(text, first_line.len(), is_whole),
        _ => Frame::Line,
    }
}

/// Follows the indentation from the end of the first line, so that no nested object is taken for a record.
fn broken(text: &[u8], first_end: usize, is_whole: bool) -> Frame {
    let until = |end| if end == first_end { Frame::Line } else { Frame::Broken(end) };
    let mut end = first_end;
    loop {
        let rest = text.split_at(end).1;
        let start = end + rest.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        let rest = text.split_at(start).1;
        let length = match rest {
            [b'}', after @ ..] if After::of(after) == After::Object => return Frame::Broken(start + 1),
            _ if end == first_end && After::of(rest) == After::Object => return Frame::Line,
            [] if is_whole => return until(end),
            [] | [b' ' | b'\t' | b'}', ..] => line_end(rest).or(is_whole.then_some(rest.len())),
            _ => return until(end),
        };
        let Some(length) = length else { return Frame::Incomplete };
        end = start + length;
        if rest.starts_with(b"}") {
            return Frame::Broken(end);
        }
    }
}

/// Whether the unfinished object at the end of a file spans lines, rather than being a broken line of JSON Lines.
pub(super) fn may_continue(text: &[u8]) -> bool {
    let Some((first_line, rest)) = line_end(text).map(|end| text.split_at(end)) else { return false };
    match rest.trim_ascii_start() {
        [] => first_line.trim_ascii() == b"{",
        [b'{', ..] => !rest.ends_with(b"\n"),
        _ => true,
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
        for (at, byte) in chunk.iter().enumerate() {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' => self.is_escaped = self.is_in_string,
                b'"' => self.is_in_string = !self.is_in_string,
                b'{' if !self.is_in_string => self.depth += 1,
                b'}' if !self.is_in_string && self.depth <= 1 => return Some(at + 1),
                b'}' if !self.is_in_string => self.depth -= 1,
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
    use super::*;

    /// `|` marks the end of an object, and `!` that of a broken one.
    #[test]
    fn a_frame_is_the_same_however_much_of_the_text_has_arrived() {
        for marked in [
            r#"{"a":"}{\"}{"}|{"b":1}"#,
            r#" {"a":{"b":[{},{}]},"c":"\\"}| {"#,
            "{\"a\":1,,}|{}",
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
                let joined = joined_length(&text[..length]).filter(|_| text[0] != b'[');
                assert!(joined.is_none_or(|end| found == Frame::Object(end)) || marked.contains("},{"), "{marked:?}");
            }
        }
    }
}
