//! Finds the end of invalid JSON, so that no part of it becomes a record and the next record survives. No I/O.
//!
//! 1. A value whose only fault is a line break in a string ends where its syntax says.
//! 2. Within the first line, broken text ends before the next valid object that is not nested.
//! 3. The first line stands alone, as in JSON Lines, unless the second evidently continues it.
//! 4. A value that spans lines ends at its closing bracket, or before the next value that is not nested.

use memchr::memchr_iter;

use super::{
    frame::{After, Braces, line_end},
    text::{Incomplete, Line, Text},
};

/// The closing quote of a string is searched for in this many lines.
const MAX_STRING_LINES: usize = 100;

pub(super) struct Extent {
    pub(super) length: usize,
    /// The text evidently spans lines, and lacks its closing bracket.
    pub(super) is_open: bool,
    pub(super) is_indented: bool,
}

/// Measures the first value of a text, which is not a valid object.
pub(super) fn extent(text: Text<'_>) -> Result<Extent, Incomplete> {
    let closed = |length| Ok(Extent { length, is_open: false, is_indented: false });
    if matches!(text.next_byte(0)?, Some((b'{' | b'[', _)))
        && let Some(end) = text.lenient_record_end()?
    {
        return closed(if After::of(text.rest(end)) == After::Object { end } else { text.line_end(end)? });
    }
    if let Some(end) = end_in_first_line(text)? {
        return closed(end);
    }
    match text.next_line(0)? {
        Some(first) => Scan::new(text, first).run(),
        None => closed(text.bytes.len()),
    }
}

/// The first `}` that a valid object with a member follows. A string would escape the quotes of that member.
fn end_in_first_line(text: Text<'_>) -> Result<Option<usize>, Incomplete> {
    if After::of(text.bytes) != After::Object {
        return Ok(None);
    }
    let (line, _) = text.bytes.split_at(line_end(text.bytes).unwrap_or(text.bytes.len()));
    let mut nested_until = 0;
    for end in memchr_iter(b'}', line).map(|at| at + 1) {
        if end < nested_until || After::of(text.rest(end)) != After::Object {
            continue;
        }
        let next = text.record_end(end)?.and_then(|next_end| text.bytes.get(end..next_end));
        if !next.is_some_and(|next| next.contains(&b'"')) {
            continue;
        }
        if Braces::default().end(line.split_at(end).0).is_some() {
            return Ok(Some(end));
        }
        match end_of_elements(text, end)? {
            Some(last) => nested_until = last,
            None => return Ok(Some(end)),
        }
    }
    Ok(None)
}

/// The offset of a `]` that only valid values precede, with or without commas.
fn end_of_elements(text: Text<'_>, mut from: usize) -> Result<Option<usize>, Incomplete> {
    while let Some(end) = text.value_end(from)? {
        from = match text.next_byte(end)? {
            Some((b']', at)) => return Ok(Some(at)),
            Some((b',', at)) => at + 1,
            _ => end,
        };
    }
    Ok(None)
}

/// Adds one line at a time to a broken value.
struct Scan<'a> {
    text: Text<'a>,
    first: Line<'a>,
    last: Line<'a>,
    /// The open brackets. They are only evidence, because the damage may be a bracket or a quote.
    brackets: Vec<u8>,
    is_in_string: bool,
    is_closed: bool,
    /// `None` until a line shows the layout.
    is_indented: Option<bool>,
    /// The lines that start before this offset are known to belong to the value.
    nested_until: usize,
}

impl<'a> Scan<'a> {
    fn new(text: Text<'a>, first: Line<'a>) -> Self {
        let mut scan = Self {
            text,
            first,
            last: first,
            // A member implies an object whose start is lost.
            brackets: if first.is_member() { vec![b'{'] } else { Vec::new() },
            is_in_string: false,
            is_closed: false,
            is_indented: None,
            nested_until: 0,
        };
        scan.count_brackets(first);
        if scan.brackets.is_empty() && first.ends_with_any(b"{[") {
            // The line has begun inside a string.
            scan.brackets.extend(first.content.last());
            scan.is_in_string = false;
        }
        scan.is_closed = scan.brackets.is_empty();
        scan
    }

    fn run(mut self) -> Result<Extent, Incomplete> {
        let may_continue = !self.is_closed || self.first.ends_with_any(b",");
        while may_continue && let Some(line) = self.text.next_line(self.last.end)? {
            if !self.includes(line)? {
                break;
            }
            if let Some(length) = self.end_before_object(line)? {
                return Ok(Extent { length, is_open: false, is_indented: false });
            }
            self.add(line)?;
        }
        let is_open = !self.is_closed && (self.spans_lines() || self.first.ends_with_any(b"{["));
        Ok(Extent { length: self.last.end, is_open, is_indented: self.is_indented == Some(true) })
    }

    fn spans_lines(&self) -> bool {
        self.last.start > self.first.start
    }

    fn is_deeper(&self, line: Line<'_>) -> bool {
        line.indent > self.first.indent
    }

    fn is_in_array(&self) -> bool {
        self.brackets.last() == Some(&b'[')
    }

    fn expects_value(&self) -> bool {
        let follows_key = self.last.content.ends_with(b"\":") || self.last.content.ends_with(b"\" :");
        !self.is_in_string && (follows_key || (self.is_in_array() && self.last.ends_with_any(b"[,")))
    }

    fn includes(&mut self, line: Line<'_>) -> Result<bool, Incomplete> {
        if line.start < self.nested_until {
            Ok(true)
        } else if self.is_closed {
            self.is_remainder(line)
        } else if self.spans_lines() {
            self.continues_value(line)
        } else {
            self.continues_first_line(line)
        }
    }

    /// A surplus or missing bracket closes a value too early.
    fn is_remainder(&mut self, line: Line<'_>) -> Result<bool, Incomplete> {
        let follows_comma = self.last.ends_with_any(b",");
        Ok(line.starts_with_any(b"]}") || (follows_comma && (line.is_member() || self.precedes(line.start, b"]")?)))
    }

    fn continues_first_line(&mut self, line: Line<'_>) -> Result<bool, Incomplete> {
        let is_key = line.is_member() || (self.first.content == b"{" && line.starts_with_any(b"\""));
        if is_key || (self.is_deeper(line) && self.first.ends_with_any(b"{[,:")) {
            return Ok(true);
        }
        if self.expects_value() && self.precedes(line.start, b",]}")? {
            return Ok(true);
        }
        if self.text.record_end(line.start)?.is_some() {
            let may_be_element = self.is_in_array() && (self.first.ends_with_any(b"[") || self.is_deeper(line));
            return Ok(self.precedes(line.start, b"]")? || (may_be_element && self.starts_elements(line)?));
        }
        // A second torn line may also end in `},`, but its first brace is still open.
        let is_listed = Braces::default().end(line.content).is_some() && line.ends_with_any(b",");
        let is_element = self.expects_value() && (line.is_opening_bracket() || is_listed);
        Ok(is_element || self.is_deeper(line) || (self.first.is_opening_bracket() && !line.starts_with_any(b"{")))
    }

    fn continues_value(&mut self, line: Line<'_>) -> Result<bool, Incomplete> {
        if self.is_deeper(line) {
            return Ok(true);
        }
        let is_flat = self.is_indented != Some(true) && line.indent == self.first.indent;
        let may_be_record = if self.is_in_string || is_flat {
            line.content == b"{" || (line.starts_with_any(b"{[") && line.quotes().next().is_some())
        } else {
            line.starts_with_any(b"{[") || self.text.record_end(line.start)?.is_some()
        };
        if !may_be_record || (is_flat && self.expects_value()) || self.precedes(line.start, b",]}")? {
            return Ok(true);
        }
        Ok(is_flat && self.is_in_array() && self.starts_elements(line)?)
    }

    /// Whether a valid value starts here, and one of these bytes follows it. All of that value is then nested.
    fn precedes(&mut self, start: usize, bytes: &[u8]) -> Result<bool, Incomplete> {
        let Some(end) = self.text.value_end(start)? else { return Ok(false) };
        let is_nested = self.text.next_byte(end)?.is_some_and(|(byte, _)| bytes.contains(&byte));
        if is_nested {
            self.nested_until = end;
        }
        Ok(is_nested)
    }

    fn starts_elements(&mut self, line: Line<'_>) -> Result<bool, Incomplete> {
        let Some(end) = end_of_elements(self.text, line.start)? else { return Ok(false) };
        self.nested_until = end;
        Ok(true)
    }

    /// The end of the value in a line such as `}{`.
    fn end_before_object(&mut self, line: Line<'_>) -> Result<Option<usize>, Incomplete> {
        let length = line.content.iter().take_while(|byte| b"]}".contains(byte)).count();
        let (closing, rest) = line.content.split_at(length);
        let is_outermost = match (self.is_deeper(line), self.is_indented) {
            (true, _) => self.brackets.len() == length,
            (false, Some(true)) => true,
            (false, _) => self.brackets.iter().rev().nth(length) != Some(&b'['),
        };
        let is_joined = closing.ends_with(b"}") && After::of(rest) == After::Object;
        let end = line.start + length;
        let is_end = is_joined && is_outermost && end > self.nested_until && !self.precedes(end, b",]}")?;
        Ok(is_end.then_some(end))
    }

    fn add(&mut self, line: Line<'a>) -> Result<(), Incomplete> {
        let was_in_string = self.is_in_string;
        if self.is_indented.is_none() && (self.is_deeper(line) || line.is_member()) {
            self.is_indented = Some(self.is_deeper(line));
        }
        self.count_brackets(line);
        self.last = line;
        let is_indented = self.is_indented == Some(true);
        let closes_first = matches!((self.first.content, line.content), (b"{", b"}" | b"},") | (b"[", b"]"));
        self.is_closed = !self.is_deeper(line)
            && if is_indented && self.first.is_opening_bracket() { closes_first } else { self.brackets.is_empty() };
        if is_indented && self.is_in_string && !was_in_string {
            self.include_string()?;
        }
        Ok(())
    }

    /// The later lines of a string may look like records. Its last line is not indented, and ends with the quote.
    fn include_string(&mut self) -> Result<(), Incomplete> {
        let mut from = self.last.end;
        for _ in 0..MAX_STRING_LINES {
            let Some(line) = self.text.next_line(from)? else { break };
            if line.has_unpaired_quote() {
                let is_last = line.content.ends_with(b"\",") || line.content.ends_with(b"\"");
                if is_last && !self.is_deeper(line) && !line.starts_with_any(b"{[") && !line.is_member() {
                    self.nested_until = self.nested_until.max(line.end);
                }
                break;
            }
            from = line.end;
        }
        Ok(())
    }

    fn count_brackets(&mut self, line: Line<'_>) {
        // A lost quote must not turn the rest of the value inside out.
        if line.is_member() || matches!(line.content, b"}" | b"}," | b"]" | b"],") {
            self.is_in_string = false;
        }
        let mut is_escaped = false;
        for byte in line.content {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => {}
                b'{' | b'[' => self.brackets.push(*byte),
                b'}' | b']' => _ = self.brackets.pop(),
                _ => {}
            }
        }
    }
}
