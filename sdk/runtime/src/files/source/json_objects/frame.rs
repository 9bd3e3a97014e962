//! Finds the end of a JSON object that is not a line of its own. No I/O.

use memchr::{memchr, memchr_iter, memchr2, memchr3};
use serde::de::IgnoredAny;

/// What a text starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frame {
    /// An ordinary line, which may be invalid.
    Line,
    /// An object of this length that precedes another on its line, spans lines, or ends the text.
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
    match valid_object(text, is_whole) {
        Some(Frame::Object(length))
            if length <= first_line.len() && matches!(After::of(text.split_at(length).1), After::LineEnd(_)) =>
        {
            Frame::Line
        }
        Some(found) => found,
        None => match (next_valid_object(text, first_line, is_whole), first_end) {
            (Some(found), _) => found,
            (None, Some(_)) => by_indentation(text, first_line, is_whole),
            (None, None) => unfinished,
        },
    }
}

/// `None` if the text does not start with valid JSON that another object or a line end follows.
fn valid_object(text: &[u8], is_whole: bool) -> Option<Frame> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    match (values.next()?, After::of(text.split_at(values.byte_offset()).1)) {
        (Ok(_), After::Other) => None,
        (Ok(_), After::Nothing) if !is_whole => Some(Frame::Incomplete),
        (Ok(_), _) => Some(Frame::Object(values.byte_offset())),
        (Err(error), _) => (error.is_eof() && !is_whole).then_some(Frame::Incomplete),
    }
}

/// Ends invalid text at the first `}` that a valid object with a member follows. JSON cannot nest one there, and a string would
/// escape its quotes.
fn next_valid_object(text: &[u8], first_line: &[u8], is_whole: bool) -> Option<Frame> {
    memchr_iter(b'}', first_line).find_map(|at| {
        let rest = Some(text.split_at(at + 1).1).filter(|rest| After::of(rest) == After::Object)?;
        match valid_object(rest, is_whole)? {
            Frame::Object(length) => rest.split_at(length).0.contains(&b'"').then_some(Frame::Broken(at + 1)),
            incomplete => Some(incomplete),
        }
    })
}

/// Follows the indentation below an invalid first line, so that no nested object is taken for a record.
fn by_indentation(text: &[u8], first_line: &[u8], is_whole: bool) -> Frame {
    if !matches!(first_line.trim_ascii_end().last(), Some(b'{' | b'[' | b',' | b':')) {
        return Frame::Line;
    }
    let until = |end| if end == first_line.len() { Frame::Line } else { Frame::Broken(end) };
    let mut end = first_line.len();
    loop {
        let start = end + text.split_at(end).1.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        let indent = blanks(text.split_at(start).1);
        let (start, rest) = (start + indent, text.split_at(start + indent).1);
        let is_nested = indent > blanks(first_line);
        match rest {
            [] if is_whole => return until(end),
            [] => return Frame::Incomplete,
            _ if is_nested => {}
            // The object has line ends, but no indentation.
            [b'"', ..] if end == first_line.len() && first_line.trim_ascii() == b"{" => {
                let unclosed = if is_whole { Frame::Line } else { Frame::Incomplete };
                let Some(length) = Braces::default().end(text) else { return unclosed };
                return with_rest_of_line(text, length, is_whole);
            }
            [b'}', ..] if end > first_line.len() => return with_rest_of_line(text, start + 1, is_whole),
            [b']', ..] if end > first_line.len() => {}
            _ => return until(end),
        }
        let Some(length) = line_end(rest).or(is_whole.then_some(rest.len())) else { return Frame::Incomplete };
        end = start + length;
    }
}

/// A broken object of this length also takes what follows on its last line, unless that is another object.
fn with_rest_of_line(text: &[u8], length: usize, is_whole: bool) -> Frame {
    let rest = text.split_at(length).1;
    let more =
        if After::of(rest) == After::Object { Some(0) } else { line_end(rest).or(is_whole.then_some(rest.len())) };
    more.map_or(Frame::Incomplete, |more| Frame::Broken(length + more))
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
