//! Converts rows from the text format of COPY to binary formats, which cost the server less to parse.
//!
//! Only spellings whose meaning no server setting can change are converted. Rows with any other value are sent as text,
//! so the server still decides what is valid.

use bytes::{Bytes, BytesMut};
use ratified_runtime::{BoxError, spi::PlainDecimal, value::PlainTime};
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};

use super::text;

pub(super) const COPY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
pub(super) const COPY_TRAILER: &[u8] = b"\xff\xff";

const DAYS_1970_TO_2000: i32 = 10_957;

/// A type with a binary format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wire {
    Bool,
    Int2,
    Int4,
    Int8,
    Float8,
    Numeric,
    Date,
    Timestamp,
    Timestamptz,
    Uuid,
    Text,
}

impl Wire {
    pub(super) fn of_type(sql_type: &Type) -> Option<Self> {
        use Wire::{Bool, Date, Float8, Int2, Int4, Int8, Numeric, Text, Timestamp, Timestamptz, Uuid};

        if [Type::VARCHAR, Type::BPCHAR, Type::JSON].contains(sql_type) {
            return Some(Text);
        }
        let all = [Bool, Int2, Int4, Int8, Float8, Numeric, Date, Timestamp, Timestamptz, Uuid, Text];
        all.into_iter().find(|wire| wire.sql_type() == *sql_type)
    }

    /// Takes a name as `format_type` prints it.
    pub(super) fn of_name(base_type: &str) -> Option<Self> {
        Some(match base_type {
            "boolean" => Self::Bool,
            "smallint" => Self::Int2,
            "integer" => Self::Int4,
            "bigint" => Self::Int8,
            "double precision" => Self::Float8,
            "numeric" => Self::Numeric,
            "date" => Self::Date,
            "timestamp without time zone" => Self::Timestamp,
            "timestamp with time zone" => Self::Timestamptz,
            "uuid" => Self::Uuid,
            "text" | "character varying" | "bpchar" | "json" => Self::Text,
            _ => return None,
        })
    }

    pub(super) const fn sql_type(self) -> Type {
        match self {
            Self::Bool => Type::BOOL,
            Self::Int2 => Type::INT2,
            Self::Int4 => Type::INT4,
            Self::Int8 => Type::INT8,
            Self::Float8 => Type::FLOAT8,
            Self::Numeric => Type::NUMERIC,
            Self::Date => Type::DATE,
            Self::Timestamp => Type::TIMESTAMP,
            Self::Timestamptz => Type::TIMESTAMPTZ,
            Self::Uuid => Type::UUID,
            Self::Text => Type::TEXT,
        }
    }

    /// Appends the value's length and its bytes. `None` if the value must be sent as text.
    #[inline]
    fn append(self, cell: &[u8], out: &mut Vec<u8>) -> Option<()> {
        match self {
            _ if cell == text::NULL || cell == text::UNCHANGED => out.extend_from_slice(&(-1_i32).to_be_bytes()),
            Self::Text => {
                let start = out.len();
                out.extend_from_slice(&[0; 4]);
                text::unescape(cell, out);
                let (length, value) = out.get_mut(start..)?.split_first_chunk_mut()?;
                *length = i32::try_from(value.len()).ok()?.to_be_bytes();
            }
            Self::Bool if matches!(cell, b"true" | b"false") => put([u8::from(cell == b"true")], out),
            Self::Int2 => put(i16::try_from(integer(cell)?).ok()?.to_be_bytes(), out),
            Self::Int4 => put(i32::try_from(integer(cell)?).ok()?.to_be_bytes(), out),
            Self::Int8 => put(integer(cell)?.to_be_bytes(), out),
            // Short enough neither to overflow nor to underflow.
            Self::Float8 if cell.len() < 100 && cell.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-')) => {
                put(str::from_utf8(cell).ok()?.parse::<f64>().ok()?.to_be_bytes(), out);
            }
            Self::Numeric => numeric(PlainDecimal::parse(cell)?, out)?,
            Self::Date => {
                let date = PlainTime::parse(cell).filter(|date| date.nanos.is_none())?;
                put((date.days - DAYS_1970_TO_2000).to_be_bytes(), out);
            }
            Self::Timestamp | Self::Timestamptz => {
                let needs_offset = self == Self::Timestamptz;
                let time = PlainTime::parse(cell).filter(|time| time.offset.is_some() == needs_offset)?;
                put((time.micros()? - i64::from(DAYS_1970_TO_2000) * 86_400_000_000).to_be_bytes(), out);
            }
            Self::Uuid if cell.len() == 36 => put(uuid::Uuid::try_parse_ascii(cell).ok()?.into_bytes(), out),
            Self::Bool | Self::Float8 | Self::Uuid => return None,
        }
        Some(())
    }
}

#[inline]
fn put<const N: usize>(value: [u8; N], out: &mut Vec<u8>) {
    out.extend_from_slice(&(N as u32).to_be_bytes());
    out.extend_from_slice(&value);
}

#[inline]
fn integer(cell: &[u8]) -> Option<i64> {
    match PlainDecimal::parse(cell) {
        Some(number) => (number.scale == 0).then_some(number.units),
        None => str::from_utf8(cell).ok()?.parse().ok(),
    }
}

/// The number of digits in base 10,000, the weight of the first, the sign, the scale, and those digits.
fn numeric(number: PlainDecimal, out: &mut Vec<u8>) -> Option<()> {
    let magnitude = number.units.unsigned_abs();
    let unit = 10_u64.pow(number.scale);
    let places = number.scale.div_ceil(4) as usize;
    let mut whole = magnitude / unit;
    let mut fraction = (magnitude % unit).checked_mul(10_u64.pow(number.scale.next_multiple_of(4) - number.scale))?;
    // The digits are collected from the least significant one: first the fraction, then the whole part.
    let mut digits = [0_u16; 10];
    let mut count = 0;
    while count < places || whole > 0 {
        let rest = if count < places { &mut fraction } else { &mut whole };
        *digits.get_mut(count)? = (*rest % 10_000) as u16;
        *rest /= 10_000;
        count += 1;
    }
    let weight = ((count - places) as u16).wrapping_sub(1);
    let sign = if number.units < 0 { 0x4000 } else { 0 };
    out.extend_from_slice(&(8 + 2 * count as u32).to_be_bytes());
    for word in [count as u16, weight, sign, number.scale as u16].iter().chain(digits.get(..count)?.iter().rev()) {
        out.extend_from_slice(&word.to_be_bytes());
    }
    Some(())
}

/// Passes each cell of these rows to `visit`, with the index of its column. `None` if a row has another width.
#[inline]
fn for_each_cell(rows: &[u8], width: usize, mut visit: impl FnMut(usize, &[u8]) -> Option<()>) -> Option<()> {
    let mut start = 0;
    let mut column = 0;
    for end in memchr::memchr2_iter(b'\t', b'\n', rows) {
        let is_last = column + 1 == width;
        let ends_row = rows.get(end) == Some(&b'\n');
        if is_last != ends_row {
            return None;
        }
        visit(column, rows.get(start..end)?)?;
        start = end + 1;
        column = if is_last { 0 } else { column + 1 };
    }
    Some(())
}

/// The tuples of a binary COPY, without its header and trailer.
pub(super) fn tuples(rows: &[u8], wires: &[Wire]) -> Option<Bytes> {
    let mut out = Vec::with_capacity(rows.len() * 5 / 4);
    let width = i16::try_from(wires.len()).ok()?.to_be_bytes();
    for_each_cell(rows, wires.len(), |column, cell| {
        if column == 0 {
            out.extend_from_slice(&width);
        }
        wires.get(column)?.append(cell, &mut out)
    })?;
    Some(out.into())
}

/// One column of a batch, as an array parameter.
#[derive(Debug)]
pub(super) struct Array {
    wire: Wire,
    length: u32,
    elements: Vec<u8>,
}

impl Array {
    /// Transposes rows into columns, leaving out those without a type.
    pub(super) fn of_rows(rows: &[u8], wires: impl IntoIterator<Item = Option<Wire>>) -> Option<Vec<Self>> {
        let empty = |wire| Self { wire, length: 0, elements: Vec::new() };
        let mut arrays: Vec<_> = wires.into_iter().map(|wire| wire.map(empty)).collect();
        for_each_cell(rows, arrays.len(), |column, cell| {
            let Some(array) = arrays.get_mut(column)? else { return Some(()) };
            array.length += 1;
            array.wire.append(cell, &mut array.elements)
        })?;
        Some(arrays.into_iter().flatten().collect())
    }

    /// Transposes rows into `text[]` parameters.
    pub(super) fn of_texts(rows: &[u8]) -> Vec<Self> {
        let width = text::lines(rows).next().map_or(0, |first| text::cells(first).count());
        // Without parameters, the driver rejects the statement.
        Self::of_rows(rows, std::iter::repeat_n(Some(Wire::Text), width)).unwrap_or_default()
    }
}

impl ToSql for Array {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, BoxError> {
        let dimensions = 1;
        let may_have_nulls = 1;
        let lower_bound = 1;
        for word in [dimensions, may_have_nulls, self.wire.sql_type().oid(), self.length, lower_bound] {
            out.extend_from_slice(&word.to_be_bytes());
        }
        out.extend_from_slice(&self.elements);
        Ok(IsNull::No)
    }

    /// The server compares the element type with the parameter's.
    fn accepts(_: &Type) -> bool {
        true
    }

    to_sql_checked!();
}
