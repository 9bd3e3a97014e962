//! Selects the text whose checksum identifies a JSON file. No I/O.
//!
//! Positions store that checksum, so these rules are a stored format. They must not follow changes to the framing of
//! records. `After::of` tells what follows an object, apart from blanks.

use memchr::memchr_iter;
use serde::de::IgnoredAny;

use super::frame::{After, Braces, blanks, line_end};

/// The first record of a text.
enum First {
    Line,
    /// An object of this length, valid or not, that is not a line of its own.
    Object(usize),
    Incomplete,
}

/// The start of a text that distinguishes its first record, if that is not simply its first line.
pub(crate) fn first_length(text: &[u8]) -> Option<usize> {
    match first_record(text) {
        First::Object(length) => Some(length),
        First::Incomplete if may_continue(text) => Some(text.len()),
        First::Incomplete | First::Line => None,
    }
}

fn first_record(text: &[u8]) -> First {
    let first_end = line_end(text);
    match text.get(blanks(text)) {
        Some(b'{') => {}
        Some(b'[') | None if first_end.is_none() => return First::Incomplete,
        _ => return First::Line,
    }
    let (first_line, _) = text.split_at(first_end.unwrap_or(text.len()));
    match valid_object(text) {
        Some(First::Object(length))
            if length <= first_line.len() && matches!(After::of(text.split_at(length).1), After::LineEnd(_)) =>
        {
            First::Line
        }
        Some(found) => found,
        None => match (next_valid_object(text, first_line), first_end) {
            (Some(found), _) => found,
            (None, Some(_)) => by_indentation(text, first_line),
            (None, None) => First::Incomplete,
        },
    }
}

/// `None` if the text does not start with valid JSON that another object or a line end follows.
fn valid_object(text: &[u8]) -> Option<First> {
    let mut values = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    match (values.next()?, After::of(text.split_at(values.byte_offset()).1)) {
        (Ok(_), After::Other) => None,
        (Ok(_), After::Nothing) => Some(First::Incomplete), // The text ends here, so the line may still continue.
        (Ok(_), _) => Some(First::Object(values.byte_offset())),
        (Err(error), _) => error.is_eof().then_some(First::Incomplete),
    }
}

/// Ends invalid text at the first `}` that a valid object with a member follows. JSON cannot nest one there, and a
/// string would escape its quotes.
fn next_valid_object(text: &[u8], first_line: &[u8]) -> Option<First> {
    memchr_iter(b'}', first_line).find_map(|at| {
        let rest = Some(text.split_at(at + 1).1).filter(|rest| After::of(rest) == After::Object)?;
        match valid_object(rest)? {
            First::Object(length) => rest.split_at(length).0.contains(&b'"').then_some(First::Object(at + 1)),
            incomplete => Some(incomplete),
        }
    })
}

/// Follows the indentation below an invalid first line.
fn by_indentation(text: &[u8], first_line: &[u8]) -> First {
    if !matches!(first_line.trim_ascii_end().last(), Some(b'{' | b'[' | b',' | b':')) {
        return First::Line;
    }
    let until = |end| if end == first_line.len() { First::Line } else { First::Object(end) };
    let mut end = first_line.len();
    loop {
        let start = end + text.split_at(end).1.iter().take_while(|byte| matches!(byte, b'\r' | b'\n')).count();
        let indent = blanks(text.split_at(start).1);
        let (start, rest) = (start + indent, text.split_at(start + indent).1);
        let is_nested = indent > blanks(first_line);
        match rest {
            [] => return First::Incomplete,
            _ if is_nested => {}
            // The object has line ends, but no indentation.
            [b'"', ..] if end == first_line.len() && first_line.trim_ascii() == b"{" => {
                let Some(length) = Braces::default().end(text) else { return First::Incomplete };
                return with_rest_of_line(text, length);
            }
            [b'}', ..] if end > first_line.len() => return with_rest_of_line(text, start + 1),
            [b']', ..] if end > first_line.len() => {}
            _ => return until(end),
        }
        let Some(length) = line_end(rest) else { return First::Incomplete };
        end = start + length;
    }
}

/// A broken object of this length also takes what follows on its last line, unless that is another object.
fn with_rest_of_line(text: &[u8], length: usize) -> First {
    let rest = text.split_at(length).1;
    let more = if After::of(rest) == After::Object { Some(0) } else { line_end(rest) };
    more.map_or(First::Incomplete, |more| First::Object(length + more))
}

/// Whether the unfinished object at the end of a file spans lines, rather than being a broken line of JSON Lines.
fn may_continue(text: &[u8]) -> bool {
    let Some((first_line, rest)) = line_end(text).map(|end| text.split_at(end)) else { return false };
    match rest.trim_ascii_start() {
        [] => first_line.trim_ascii() == b"{",
        [b'{', ..] => !rest.ends_with(b"\n"),
        _ => true,
    }
}
