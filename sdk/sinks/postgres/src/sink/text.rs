//! The text format of COPY, in which the sink holds all rows.

use bytes::BytesMut;
use ratified_runtime::BoxError;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};

pub(super) const NULL: &[u8] = b"\\N";
/// A value that an update leaves as it is. Never sent to COPY.
pub(super) const UNCHANGED: &[u8] = b"\\U";

/// The rows, without their line ends.
pub(super) fn lines(rows: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut start = 0;
    memchr::memchr_iter(b'\n', rows).filter_map(move |end| rows.get(std::mem::replace(&mut start, end + 1)..end))
}

/// The values of a row without line end.
pub(super) fn cells(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b'\t')
}

/// A row of these values, without line end.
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

/// Appends a `bytea` value.
pub(super) fn hex(bytes: &[u8], out: &mut Vec<u8>) {
    let digit = |nibble: u8| if nibble < 10 { b'0' + nibble } else { b'a' + nibble - 10 };
    out.extend_from_slice(b"\\\\x");
    out.extend(bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]));
}

/// Reverses the escapes of [`escape`] and of COPY TO.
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

/// One column of a batch, as a `text[]` parameter in binary format.
#[derive(Debug, Default)]
pub(super) struct TextArray {
    length: u32,
    elements: Vec<u8>,
}

impl TextArray {
    /// Transposes rows into columns.
    pub(super) fn of_rows(rows: &[u8]) -> Vec<Self> {
        let mut arrays: Vec<_> = lines(rows).take(1).flat_map(cells).map(|_| Self::default()).collect();
        for line in lines(rows) {
            arrays.iter_mut().zip(cells(line)).for_each(|(array, cell)| array.push(cell));
        }
        arrays
    }

    fn push(&mut self, cell: &[u8]) {
        let start = self.elements.len();
        self.length += 1;
        self.elements.extend_from_slice(&(-1_i32).to_be_bytes());
        if cell == NULL || cell == UNCHANGED {
            return;
        }
        unescape(cell, &mut self.elements);
        if let Some((size, text)) = self.elements.split_at_mut(start).1.split_first_chunk_mut() {
            // The driver rejects a parameter of this size.
            *size = i32::try_from(text.len()).unwrap_or(i32::MAX).to_be_bytes();
        }
    }
}

impl ToSql for TextArray {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, BoxError> {
        let (dimensions, may_have_nulls, lower_bound) = (1, 1, 1);
        for word in [dimensions, may_have_nulls, Type::TEXT.oid(), self.length, lower_bound] {
            out.extend_from_slice(&word.to_be_bytes());
        }
        out.extend_from_slice(&self.elements);
        Ok(IsNull::No)
    }

    fn accepts(kind: &Type) -> bool {
        *kind == Type::TEXT_ARRAY
    }

    to_sql_checked!();
}
