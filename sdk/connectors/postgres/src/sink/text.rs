//! The text format of COPY, in which the sink holds all rows.

pub(super) const NULL: &[u8] = b"\\N";
/// A captured value that an update has left as it is. Only a mirror's rows have it, and it is never sent to COPY.
pub(super) const UNCHANGED: &[u8] = b"\\U";

/// The rows, without their line ends.
pub(super) fn lines(rows: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    memchr::memchr_iter(b'\n', rows).filter_map(move |end| rows.get(std::mem::replace(&mut start, end + 1)..end))
}

pub(super) fn cells(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b'\t')
}

pub(super) fn join<'a>(cells: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut line = Vec::new();
    for cell in cells {
        line.extend_from_slice(cell);
        line.push(b'\t');
    }
    line.pop();
    line
}

/// A row of the values at these indexes. An index past the end gives NULL.
pub(super) fn project(line: &[u8], indexes: &[usize]) -> Vec<u8> {
    let needed = indexes.iter().max().map_or(0, |last| last.saturating_add(1));
    let cells: Vec<_> = cells(line).take(needed).collect();
    join(indexes.iter().map(|index| cells.get(*index).copied().unwrap_or(NULL)))
}

#[derive(Debug, thiserror::Error)]
#[error("a text has a NUL character, which PostgreSQL cannot hold")]
pub(super) struct NulError;

#[inline]
pub(super) fn escape(text: &[u8], out: &mut Vec<u8>) -> Result<(), NulError> {
    // Without an early exit, the compiler vectorizes this loop.
    if !text.iter().fold(false, |found, byte| found | (*byte <= b'\r') | (*byte == b'\\')) {
        out.extend_from_slice(text);
        return Ok(());
    }
    for byte in text {
        match byte {
            0 => return Err(NulError),
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            _ => out.push(*byte),
        }
    }
    Ok(())
}

pub(super) fn hex(bytes: &[u8], out: &mut Vec<u8>) {
    let digit = |nibble: u8| if nibble < 10 { b'0' + nibble } else { b'a' + nibble - 10 };
    out.extend_from_slice(b"\\\\x");
    out.extend(bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
}

/// Reverses the escapes of [`escape`] and of COPY TO.
#[inline]
pub(super) fn unescape(mut cell: &[u8], out: &mut Vec<u8>) {
    while let Some((plain, [_, escaped, rest @ ..])) = memchr::memchr(b'\\', cell).map(|at| cell.split_at(at)) {
        out.extend_from_slice(plain);
        out.push(match escaped {
            b'b' => 8,
            b't' => b'\t',
            b'n' => b'\n',
            b'v' => 11,
            b'f' => 12,
            b'r' => b'\r',
            other => *other,
        });
        cell = rest;
    }
    out.extend_from_slice(cell);
}
