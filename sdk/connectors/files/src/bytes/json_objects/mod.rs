//! Reads JSON objects that share a line or span lines. Each counts as one line, and positions stay offsets in the file.
//!
//! `frame` classifies the text ahead. An `Object` shares a line or spans lines, and `Broken` is invalid JSON that does.
//! `follows_object` means that the last record was an object that ended here, without a line end.

mod frame;
mod identity;
mod preamble;
#[cfg(test)]
mod tests;
mod text;

use std::io;

pub(crate) use self::identity::first_length;
use self::{
    frame::{
        After, Braces, Frame, blanks, expects_value, frame, frame_at_limit, joined_length, line_end, may_continue,
    },
    text::Text,
};
use super::{
    buffered_lines::LineSpan,
    input::{Input, Taken, TakenKind},
    json_array::compact,
    plain_file::CHUNK_BYTES,
};
use crate::error::{FileSourceError, failed};

/// Consumes an object or a line, and keeps at most `kept` bytes of it. `None` if no complete one is left.
pub(crate) fn take(input: &mut Input, limit: usize, kept: usize) -> Result<Option<Taken>, FileSourceError> {
    if input.position().lines == 0 {
        check_preamble(input)?;
    }
    // An earlier read took this line as invalid before more text had arrived, and a replay must do the same.
    if input.early_bad_lines.contains(input.position().offset) {
        return input.take_plain_line(kept);
    }
    let found = loop {
        let text = input.ahead_up_to(limit.saturating_add(1));
        match frame(Text::partial(text), input.follows_object()) {
            Frame::Incomplete if text.len() > limit => {
                if let Some(found) = frame_at_limit(text, input.follows_object()) {
                    break found;
                }
                let spans_lines = line_end(text.trim_ascii()).is_some();
                return take_oversized(input, spans_lines, kept);
            }
            Frame::Incomplete if input.more()? => {} // More of the file was buffered, so frame it again.
            Frame::Incomplete => break last_frame(input)?,
            found => break found,
        }
    };
    match found {
        Frame::Line => input.take_plain_line(kept),
        Frame::Object(length) => take_object(input, length, kept).map(Some),
        Frame::Broken => take_broken(input, kept).map(Some),
        Frame::Incomplete => Ok(None),
    }
}

fn take_object(input: &mut Input, length: usize, kept: usize) -> Result<Taken, FileSourceError> {
    let line = input.position().lines + 1;
    let (object, rest) = input.ahead().split_at(length);
    let mut text = Vec::new();
    if line_end(object).is_none() || !compact(object, &mut text) {
        text = object.to_vec();
    }
    match After::of(rest) {
        After::LineEnd(blanks) => input.take_with_line_end(length + blanks)?,
        After::Nothing => input.take_last_object(),
        After::Object | After::Other => input.take(length),
    }
    input.set_lines(line);
    let length = text.len() as u64;
    text.truncate(kept);
    Ok(Taken { text, length, has_quote: false, kind: TakenKind::Object })
}

/// Consumes broken JSON up to the next line that starts an object. A job uses that extent only under `skip`.
fn take_broken(input: &mut Input, kept: usize) -> Result<Taken, FileSourceError> {
    let start = input.position();
    while input.ahead().len() < kept && input.more()? {}
    let mut text = input.ahead_up_to(kept).to_vec();
    let mut end = start.offset;
    let mut includes_object = true;
    while input.start_line()?.is_some_and(|first_byte| first_byte != b'{' || includes_object) {
        let offset = input.position().offset;
        let Some(line) = input.take_plain_line(CHUNK_BYTES)? else { break };
        if !line.text.trim_ascii().is_empty() {
            end = offset + line.length;
            // Without indentation, a nested object starts its line like a record.
            includes_object = blanks(&line.text) == 0 && expects_value(&line.text);
        }
    }
    if end == start.offset {
        // Objects that share a growing line may never get a line end.
        end = input.skip_all()?.offset;
    }
    input.set_lines(start.lines + 1);
    let length = end - start.offset;
    text.truncate(usize::try_from(length).unwrap_or(usize::MAX));
    Ok(Taken { text, length, has_quote: false, kind: TakenKind::BrokenJson { offset: start.offset } })
}

/// Rejects the file before its first dead letter, because committed text cannot be removed from it.
fn check_preamble(input: &Input) -> Result<(), FileSourceError> {
    if preamble::precedes_array(input.ahead_up_to(CHUNK_BYTES)) && input.options.arrays.wants_elements() {
        let why = "a comment or other text precedes the JSON array; remove the text around the array, so that the file \
            starts with `[`";
        return Err(failed(input.path())(io::Error::new(io::ErrorKind::InvalidData, why)));
    }
    Ok(())
}

/// Frames the rest of the file. An object of a file that is not JSON Lines needs no line end to be complete.
fn last_frame(input: &mut Input) -> Result<Frame, FileSourceError> {
    let text = input.ahead();
    let has_line_end = line_end(text).is_some();
    let found = frame(Text::whole(text), input.follows_object());
    Ok(match found {
        Frame::Object(length) if length == text.len() && (input.follows_object() || has_line_end) => found,
        Frame::Object(_) | Frame::Line if !has_line_end => Frame::Line,
        // The text looks half-written and the file may still grow, so wait for the rest.
        _ if may_continue(text, found) && !input.accepts_open_line()? => Frame::Incomplete,
        Frame::Line => {
            input.early_bad_lines.insert(input.position().offset);
            found
        }
        _ => found,
    })
}

/// Consumes an object or a line above the limit. A whole line among other lines is one unreadable record. Anything else
/// may hold many records, so it is a `LongDocument`, which makes the file a bad file.
fn take_oversized(input: &mut Input, spans_lines: bool, kept: usize) -> Result<Option<Taken>, FileSourceError> {
    let start = input.position();
    let follows_object = input.follows_object();
    let mut braces = Braces::default();
    let is_array = spans_lines && input.ahead().trim_ascii_start().starts_with(b"[");
    let is_closed = loop {
        let ahead = input.ahead();
        let line_end = line_end(ahead).filter(|_| !spans_lines);
        let (piece, _) = ahead.split_at(line_end.unwrap_or(ahead.len()));
        let end = if is_array { braces.end_of::<b'[', b']'>(piece) } else { braces.end(piece) };
        input.take(end.unwrap_or(piece.len()));
        if end.is_some() || line_end.is_some() || !input.more()? {
            break end.is_some();
        }
    };
    let is_joined = is_closed && !is_array && precedes_object(input)?;
    if is_joined || spans_lines {
        if !is_joined {
            input.finish_line()?;
        }
        input.set_lines(start.lines + 1);
        let length = input.position().offset - start.offset;
        return Ok(Some(Taken { length, kind: TakenKind::LongDocument, ..Taken::default() }));
    }
    input.seek(&start)?;
    let line = input.take_plain_line(kept)?;
    // A file's only line is probably a whole document, unless the file is a log that gets more lines.
    let is_log = !input.options.is_revisited && (input.options.follow || input.options.require_line_end);
    let is_alone = start.lines == 0 && !is_log && input.text_length(&input.position()) == input.position().offset;
    let kind = if follows_object || is_alone { TakenKind::LongDocument } else { TakenKind::Line };
    Ok(line.map(|line| Taken { kind, ..line }))
}

pub(crate) fn precedes_object(input: &mut Input) -> Result<bool, FileSourceError> {
    while After::of(input.ahead()) == After::Nothing && input.more()? {}
    Ok(After::of(input.ahead()) == After::Object)
}

/// Buffered objects, each as one line.
#[derive(Default)]
pub(crate) struct BufferedObjects {
    pub(crate) text: Vec<u8>,
    pub(crate) spans: Vec<LineSpan>,
    /// For each object, the length of the input up to the next.
    pub(crate) ends: Vec<usize>,
}

impl BufferedObjects {
    /// Stops at anything that is not an object within the limit, and leaves it to [`take`].
    pub(crate) fn of(input: &[u8], limit: usize, max_objects: usize, max_bytes: usize) -> Self {
        let mut objects = Self { text: Vec::with_capacity(input.len().min(max_bytes)), ..Self::default() };
        let mut taken = 0;
        while objects.spans.len() < max_objects && taken < max_bytes {
            let start = objects.text.len();
            let rest = input.split_at(taken).1;
            let Some(length) = objects.push(rest.get(..limit.saturating_add(1)).unwrap_or(rest)) else { break };
            taken += length;
            objects.spans.push(LineSpan { start, end: objects.text.len(), next: objects.text.len() });
            objects.ends.push(taken);
        }
        objects
    }

    /// Returns the length of the input that belongs to the object.
    #[inline]
    fn push(&mut self, input: &[u8]) -> Option<usize> {
        if After::of(input) != After::Object {
            return None;
        }
        if let Some(length) = joined_length(input) {
            self.text.extend_from_slice(input.split_at(length).0);
            return Some(length);
        }
        let (object, rest) = input.split_at(Braces::default().end(input)?);
        let (blanks, line_end_bytes) = match After::of(rest) {
            After::Object => (0, 0),
            After::LineEnd(blanks) => match rest.split_at(blanks).1 {
                [b'\r'] => return None,
                [b'\r', b'\n', ..] => (blanks, 2),
                _ => (blanks, 1),
            },
            After::Other | After::Nothing => return None,
        };
        if line_end(object).is_none() {
            self.text.extend_from_slice(input.split_at(object.len() + blanks).0);
        } else if !compact(object, &mut self.text) {
            return None;
        }
        Some(object.len() + blanks + line_end_bytes)
    }
}
