//! The fast path of all readers: a run of ordinary lines, borrowed from the read buffer and consumed at once.

use std::ops::Range;

use memchr::memchr2;

/// Buffered lines that start at a line start.
pub(super) struct Run<'a> {
    pub(super) bytes: &'a [u8],
    pub(super) first_line: u64,
}

pub(super) struct RunLine<'a> {
    pub(super) text: &'a str,
    pub(super) number: u64,
    /// The line's place in the run, with its line end.
    pub(super) span: Range<usize>,
}

/// The part of a run that a reader has accepted.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Accepted {
    pub(super) bytes: usize,
    pub(super) lines: usize,
}

impl<'a> Run<'a> {
    /// Offers lines until `accept` declines one. Also stops at a line that is empty, incomplete, too long or not UTF-8,
    /// and leaves it to the general path.
    #[inline]
    pub(super) fn offer(
        &self,
        max_lines: usize,
        max_line_bytes: usize,
        mut accept: impl FnMut(RunLine<'a>) -> bool,
    ) -> Accepted {
        let mut done = Accepted::default();
        while done.lines < max_lines
            && let Some(rest) = self.bytes.get(done.bytes..)
            && let Some(length) = memchr2(b'\n', b'\r', rest).filter(|length| (1..=max_line_bytes).contains(length))
        {
            let (line, after) = rest.split_at(length);
            let end = match after {
                [b'\r', b'\n', ..] => done.bytes + length + 2,
                [b'\r'] => break,
                _ => done.bytes + length + 1,
            };
            let Ok(text) = str::from_utf8(line) else { break };
            if !accept(RunLine { text, number: self.first_line + done.lines as u64, span: done.bytes..end }) {
                break;
            }
            done = Accepted { bytes: end, lines: done.lines + 1 };
        }
        done
    }
}
