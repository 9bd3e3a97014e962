//! Decides whether a text starts with an ordinary line, a JSON object that is not a line of its own, or broken JSON
//! whose end is unknown. The rustdoc of [`JsonLinesSource`](crate::JsonLinesSource) states the rule. No I/O.

use memchr::{memchr, memchr_iter, memchr2, memchr3};
use serde::de::IgnoredAny;

use super::text::{Incomplete, Line, Text};

/// Bounds the work for each truncated line.
const MAX_EXAMINED_LINES: usize = 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frame {
    /// An ordinary line, which may be invalid.
    Line,
    /// An object of this length that precedes another on its line, spans lines, or ends the text. Also an array that
    /// spans lines.
    Object(usize),
    /// Invalid JSON that spans lines, or shares its line with another object.
    Broken,
    Incomplete, // The text is only the start of the input, and more of it is needed to decide.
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

/// Whether the line ends where JSON allows a nested value.
pub(super) fn expects_value(line: &[u8]) -> bool {
    matches!(line.trim_ascii_end().last(), Some(b'[' | b',' | b':'))
}

/// `follows_object` says that the text starts inside a line. The frame of a whole text is never `Incomplete`.
pub(super) fn frame(text: Text<'_>, follows_object: bool) -> Frame {
    try_frame(text, follows_object).unwrap_or(Frame::Incomplete)
}

fn try_frame(text: Text<'_>, follows_object: bool) -> Result<Frame, Incomplete> {
    let (first_line, _) = split_first_line(text.bytes);
    let Some(first_byte) = first_line.trim_ascii_start().first() else {
        return text.line_end(0).map(|_| Frame::Line);
    };
    // `record_end` finds the end of the first value, if that is valid and precedes an object or a line end.
    if let Some(length) = text.record_end(0)? {
        let ends_line = *first_byte != b'{' || matches!(After::of(text.rest(length)), After::LineEnd(_));
        return Ok(if ends_line && length <= first_line.len() { Frame::Line } else { Frame::Object(length) });
    }
    let is_broken = follows_object || has_joined_objects(first_line) || is_continued(text)?;
    Ok(if is_broken { Frame::Broken } else { Frame::Line })
}

fn split_first_line(bytes: &[u8]) -> (&[u8], &[u8]) {
    bytes.split_at(line_end(bytes).unwrap_or(bytes.len()))
}

/// Whether a line of JSON has `}{"`. A string would escape that quote.
fn has_joined_objects(line: &[u8]) -> bool {
    let precedes_object = |brace: usize| {
        let members = line.split_at(brace + 1).1.trim_ascii_start().strip_prefix(b"{");
        members.is_some_and(|members| members.trim_ascii_start().starts_with(b"\""))
    };
    After::of(line) == After::Object && memchr_iter(b'}', line).any(precedes_object)
}

/// Whether the first line, which is invalid, leaves a bracket open that a later line continues.
fn is_continued(text: Text<'_>) -> Result<bool, Incomplete> {
    let Some(first) = text.next_line(0)?.filter(|first| leaves_bracket_open(*first)) else { return Ok(false) };
    let mut end = first.end;
    for _ in 0..MAX_EXAMINED_LINES {
        let Some(line) = text.next_line(end)? else { break };
        if continues(first, line) {
            return Ok(true);
        }
        // Where a value may be nested, only the line after the objects shows whether they are records.
        if !(expects_value(first.content) && line.starts_with_any(b"{")) {
            break;
        }
        end = line.end;
    }
    Ok(false)
}

fn leaves_bracket_open(line: Line<'_>) -> bool {
    let bytes = line.content;
    line.ends_with_any(b"{[")
        || (bytes.contains(&b'{') && Braces::default().end(bytes).is_none())
        || (bytes.contains(&b'[') && Braces::default().end_of::<b'[', b']'>(bytes).is_none())
}

/// Whether `line` can only be a part of the value that `first` opens, as opposed to a record or a log message.
fn continues(first: Line<'_>, line: Line<'_>) -> bool {
    if line.indent > first.indent || line.starts_with_any(b"\"',]}") {
        return true;
    }
    if line.starts_with_any(b"{[") {
        // An element of an array. A truncated line may also end in a comma, but with an open bracket.
        return line.ends_with_any(b",") && !leaves_bracket_open(line);
    }
    // A number, a boolean or null.
    serde_json::from_slice::<IgnoredAny>(line.content).is_ok()
}

/// Frames an incomplete text that has reached the size limit. `None` if its first value is too long, rather than the
/// text that was examined after it.
pub(super) fn frame_at_limit(bytes: &[u8], follows_object: bool) -> Option<Frame> {
    let is_unfinished = Text::partial(bytes).is_unfinished_value();
    if is_unfinished && After::of(bytes) == After::Object {
        return None;
    }
    let is_document = line_end(bytes).is_none() && matches!(bytes.trim_ascii_start(), [] | [b'{' | b'[', ..]);
    match frame(Text::whole(bytes), follows_object) {
        Frame::Line if !is_document => Some(Frame::Line),
        Frame::Broken if !is_unfinished => Some(Frame::Broken),
        _ => None,
    }
}

/// Whether to wait for more of a growing file, whose rest has this frame so far. A truncated line never holds up a
/// later record.
pub(super) fn may_continue(bytes: &[u8], found: Frame) -> bool {
    if found == Frame::Broken {
        let is_inside_line = !matches!(bytes.last(), Some(b'\r' | b'\n'));
        return is_inside_line || Text::partial(bytes).is_unfinished_value();
    }
    let (first_line, rest) = split_first_line(bytes);
    let next = rest.trim_ascii_start();
    let is_half_written = !next.is_empty() && line_end(next).is_none();
    let opens_value = matches!(first_line.trim_ascii_end().last(), Some(b'{' | b'['));
    found == Frame::Line && (is_half_written || (opens_value && Text::partial(next).is_unfinished_value()))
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
            break;
        }
    }
    let (object, _) = text.split_at(length);
    // Without an early exit, the compiler vectorizes this loop.
    let is_in_string = object.iter().fold(0_u8, |odd, byte| odd ^ u8::from(*byte == b'"')) == 1;
    if !is_in_string && memchr(b'\\', object).is_none() {
        return Some(length);
    }
    let (object, rest) = text.split_at(Braces::default().end(text)?);
    (After::of(rest) == After::Object && line_end(object).is_none()).then_some(object.len())
}
