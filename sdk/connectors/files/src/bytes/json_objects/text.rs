//! Looks ahead in JSON text of which more may arrive. No I/O.

use serde::de::IgnoredAny;
use serde_json::Deserializer;

use super::frame::{After, blanks, line_end};

/// The result depends on text that has not arrived.
#[derive(Debug)]
pub(super) struct Incomplete;

#[derive(Clone, Copy)]
pub(super) struct Text<'a> {
    pub(super) bytes: &'a [u8],
    /// Nothing follows the text, so no result is [`Incomplete`].
    is_whole: bool,
}

/// A line that is not blank.
#[derive(Clone, Copy)]
pub(super) struct Line<'a> {
    /// Without the blanks around it.
    pub(super) content: &'a [u8],
    pub(super) indent: usize,
    /// The offset of the content.
    pub(super) start: usize,
    /// The offset of the line end.
    pub(super) end: usize,
}

impl Line<'_> {
    pub(super) fn starts_with_any(self, bytes: &[u8]) -> bool {
        self.content.first().is_some_and(|byte| bytes.contains(byte))
    }

    pub(super) fn ends_with_any(self, bytes: &[u8]) -> bool {
        self.content.last().is_some_and(|byte| bytes.contains(byte))
    }

    /// Whether the line starts like `"key":`.
    pub(super) fn is_member(self) -> bool {
        let Some(key_end) = self.quotes().nth(1) else { return false };
        self.starts_with_any(b"\"") && self.content.split_at(key_end + 1).1.trim_ascii_start().starts_with(b":")
    }

    fn quotes(self) -> impl Iterator<Item = usize> {
        memchr::memchr_iter(b'"', self.content).filter(move |at| {
            let backslashes = self.content.split_at(*at).0.iter().rev().take_while(|byte| **byte == b'\\');
            backslashes.count().is_multiple_of(2)
        })
    }
}

impl<'a> Text<'a> {
    pub(super) fn whole(bytes: &'a [u8]) -> Self {
        Self { bytes, is_whole: true }
    }

    pub(super) fn partial(bytes: &'a [u8]) -> Self {
        Self { bytes, is_whole: false }
    }

    pub(super) fn rest(self, from: usize) -> &'a [u8] {
        self.bytes.split_at(from).1
    }

    /// A result that holds only if the text ends here.
    fn at_end<T>(self, result: T) -> Result<T, Incomplete> {
        if self.is_whole { Ok(result) } else { Err(Incomplete) }
    }

    pub(super) fn line_end(self, from: usize) -> Result<usize, Incomplete> {
        line_end(self.rest(from)).map_or(self.at_end(self.bytes.len()), |length| Ok(from + length))
    }

    pub(super) fn next_line(self, mut from: usize) -> Result<Option<Line<'a>>, Incomplete> {
        while from < self.bytes.len() {
            let end = self.line_end(from)?;
            let indent = blanks(self.rest(from));
            let start = from + indent;
            let content = self.bytes.get(start..end).unwrap_or_default().trim_ascii_end();
            if !content.is_empty() {
                return Ok(Some(Line { content, indent, start, end }));
            }
            from = end + 1;
        }
        self.at_end(None)
    }

    /// Whether more text could complete a valid first value.
    pub(super) fn is_unfinished_value(self) -> bool {
        self.value_end(0).is_err()
    }

    /// The end of the next value, if it is valid. `After` says what follows it, apart from blanks.
    pub(super) fn value_end(self, from: usize) -> Result<Option<usize>, Incomplete> {
        let mut values = Deserializer::from_slice(self.rest(from)).into_iter::<IgnoredAny>();
        let value = values.next();
        let end = from + values.byte_offset();
        match value {
            Some(Ok(_)) if After::of(self.rest(end)) == After::Nothing => self.at_end(Some(end)),
            Some(Ok(_)) => Ok(Some(end)),
            Some(Err(error)) if !error.is_eof() && !self.is_cut_number(from, &error) => Ok(None),
            _ => self.at_end(None),
        }
    }

    /// The end of the next value, if it is valid and precedes an object or a line end.
    pub(super) fn record_end(self, from: usize) -> Result<Option<usize>, Incomplete> {
        let Some(end) = self.value_end(from)? else { return Ok(None) };
        let (before, rest) = self.bytes.split_at(end);
        Ok(match After::of(rest) {
            // A position inside a line can only be between two braces.
            After::Object if before.ends_with(b"}") => Some(end),
            After::LineEnd(_) | After::Nothing => Some(end),
            After::Object | After::Other => None,
        })
    }

    /// serde_json reports a text that ends in `-`, `1.` or `1e` as invalid, rather than as unfinished.
    fn is_cut_number(self, from: usize, error: &serde_json::Error) -> bool {
        let rest = self.rest(from);
        let lines_before = rest.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
        rest.last().is_some_and(|byte| b"+-.eE".contains(byte))
            && lines_before.map(<[u8]>::len).sum::<usize>() + error.column() >= rest.len()
    }
}
