//! The fast path of all readers: a run of ordinary lines, borrowed from the read buffer and consumed at once.

use memchr::memchr2;

/// Buffered lines that start at a line start.
pub(crate) struct Run<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) first_line: u64,
}

/// The offsets of a line in its run.
pub(crate) struct LineSpan {
    pub(crate) start: usize,
    /// Before the line end.
    pub(crate) end: usize,
    pub(crate) next: usize,
}

/// The part of a run that a reader has accepted.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Accepted {
    pub(crate) bytes: usize,
    pub(crate) lines: usize,
}

impl Run<'_> {
    /// Stops at a line that is empty, incomplete or too long, and leaves it to the general path.
    #[inline]
    pub(crate) fn spans(&self, max_line_bytes: usize) -> impl Iterator<Item = LineSpan> {
        let mut next = 0;
        std::iter::from_fn(move || {
            let start = next;
            let rest = self.bytes.get(next..)?;
            let length = memchr2(b'\n', b'\r', rest).filter(|length| (1..=max_line_bytes).contains(length))?;
            next += match rest.get(length..)? {
                [b'\r', b'\n', ..] => length + 2,
                [b'\r'] => return None,
                _ => length + 1,
            };
            Some(LineSpan { start, end: start + length, next })
        })
    }
}
