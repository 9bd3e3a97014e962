//! Converts rows to the binary format of COPY, which moves parsing from the server, the bottleneck, to the client.
//! Rows with any other type or spelling stay text, so the server alone decides what is invalid.

use std::str::FromStr;

use uuid::fmt::Hyphenated;

use super::{columns::Column, text};

pub(super) const HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
pub(super) const TRAILER: &[u8] = b"\xff\xff";

#[derive(Debug, Clone, Copy)]
pub(super) enum BinaryType {
    Bool,
    Int2,
    Int4,
    Int8,
    Float8,
    Uuid,
    Text,
}

impl BinaryType {
    pub(super) fn of(column: &Column) -> Option<Self> {
        Some(match column.base_type.as_str() {
            "boolean" => Self::Bool,
            "smallint" => Self::Int2,
            "integer" => Self::Int4,
            "bigint" => Self::Int8,
            "double precision" => Self::Float8,
            "uuid" => Self::Uuid,
            "text" | "character varying" => Self::Text,
            _ => return None,
        })
    }

    fn write(self, cell: &[u8], out: &mut Vec<u8>) -> Option<()> {
        match self {
            Self::Bool => out.push(parse::<bool>(cell)?.into()),
            Self::Int2 => out.extend(i16::try_from(integer(cell)?).ok()?.to_be_bytes()),
            Self::Int4 => out.extend(i32::try_from(integer(cell)?).ok()?.to_be_bytes()),
            Self::Int8 => out.extend(integer(cell)?.to_be_bytes()),
            // Rust rounds an overflow or underflow that PostgreSQL rejects.
            Self::Float8 => {
                out.extend(parse::<f64>(cell).filter(|value| value.is_normal() || cell == b"0")?.to_be_bytes())
            }
            Self::Uuid => out.extend(parse::<Hyphenated>(cell)?.into_uuid().into_bytes()),
            Self::Text => text::unescape(cell, out),
        }
        Some(())
    }
}

fn parse<T: FromStr>(cell: &[u8]) -> Option<T> {
    str::from_utf8(cell).ok()?.parse().ok()
}

fn integer(cell: &[u8]) -> Option<i64> {
    // The common case cannot overflow, and needs no UTF-8 check.
    if !(1..=18).contains(&cell.len()) {
        return parse(cell);
    }
    let plain = cell.iter().try_fold(0, |sum, byte| byte.is_ascii_digit().then(|| sum * 10 + i64::from(byte - b'0')));
    plain.or_else(|| parse(cell))
}

/// The rows without header or trailer, or `None` if a value must be sent as text.
pub(super) fn convert(rows: &[u8], types: &[BinaryType]) -> Option<Vec<u8>> {
    let (mut out, width) = (Vec::with_capacity(rows.len() * 2), i16::try_from(types.len()).ok()?);
    for line in text::lines(rows) {
        out.extend(width.to_be_bytes());
        for (kind, cell) in types.iter().zip(text::cells(line)) {
            let start = out.len();
            out.extend((-1_i32).to_be_bytes());
            if cell != text::NULL {
                kind.write(cell, &mut out)?;
                let (size, value) = out.get_mut(start..)?.split_first_chunk_mut()?;
                *size = i32::try_from(value.len()).ok()?.to_be_bytes();
            }
        }
    }
    Some(out)
}
