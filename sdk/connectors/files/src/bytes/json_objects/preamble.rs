//! Recognizes a file that would be one JSON array, but for the text before it. No I/O.

use super::text::{Line, Text};

/// Whether the start of a file has text that is not JSON, then an array that spans lines, and no record besides.
pub(super) fn precedes_array(start: &[u8]) -> bool {
    let text = Text::whole(start);
    for line in lines(text, 0) {
        if line.starts_with_any(b"{") || line.is_member() {
            return false;
        }
        if let Some(at) = array_start(line)
            && is_last_value(text, at)
        {
            return !start.split_at(at).0.trim_ascii().is_empty();
        }
        if matches!(text.record_end(line.start), Ok(Some(_))) {
            return false;
        }
    }
    false
}

fn lines(text: Text<'_>, from: usize) -> impl Iterator<Item = Line<'_>> {
    let next = move |from| text.next_line(from).ok().flatten();
    std::iter::successors(next(from), move |line| next(line.end))
}

fn array_start(line: Line<'_>) -> Option<usize> {
    let opens_records = |at: &usize| matches!(line.content.split_at(at + 1).1.trim_ascii_start(), [] | [b'{', ..]);
    memchr::memchr_iter(b'[', line.content).find(opens_records).map(|at| line.start + at)
}

fn is_last_value(text: Text<'_>, at: usize) -> bool {
    if let Ok(Some(end)) = text.value_end(at) {
        let spans_lines = text.line_end(at).is_ok_and(|line_end| line_end < end);
        return spans_lines && !lines(text, end).any(|line| line.starts_with_any(b"{},"));
    }
    // A torn line and one record can look like the start of an array, but a second record cannot continue it.
    Text::partial(text.rest(at)).is_unfinished_value() && lines(text, at).nth(2).is_some()
}
