//! Deserializes the cells of a row.
//!
//! Apart from hexadecimal integers and numbers that it would change, every row that the `csv` crate's deserializer
//! accepts gives the same value here. That one cannot name the column of a custom error, distinguish a missing column
//! from a bad value, or read a spreadsheet's `TRUE`. It also takes the first cell for the whole row if the row type is
//! an `Option` or accepts any value.

use std::{
    borrow::Cow,
    fmt,
    io::{self, Write},
    str::FromStr,
};

use ratified_runtime::spi::{Digits, LongNumbers, is_decimal, is_float, parse_float, visit_text};
use serde::{
    Deserializer,
    de::{
        DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor,
        value::{BorrowedStrDeserializer, BytesDeserializer},
    },
};

use super::{
    columns::{Column, Mismatch, quote},
    error::RowError,
};
use crate::records::text_columns::Spelling;

/// How a cell is passed to a type that does not state what it expects.
#[derive(Clone, Copy)]
pub(super) enum Untyped<'a> {
    Text,
    /// As a number or a boolean if it is one, for types such as `serde_json::Value`.
    Inferred(&'a LongNumbers),
    /// Like `Inferred`, but a long number is always text. For enums and flattened structs, which get one attempt.
    Buffered,
}

/// A deserializer that consumes the cells of one row from left to right.
pub(super) struct Cells<'de> {
    columns: &'de [Column],
    cells: &'de [Cow<'de, str>],
    decimal_comma: bool,
    untyped: Untyped<'de>,
    next_column: usize,
    next_cell: usize,
    /// Whether the next value is the whole row, rather than one cell.
    pub(super) is_at_row: bool,
    /// Whether the type has requested a value without stating what it expects.
    pub(super) has_untyped: bool,
    /// The column whose cell is replaced by invalid UTF-8 to test if a field reads it. Nearly every field rejects that.
    pub(super) spoiled: Option<usize>,
}

impl<'de> Cells<'de> {
    #[inline]
    pub(super) fn new(
        columns: &'de [Column],
        cells: &'de [Cow<'de, str>],
        decimal_comma: bool,
        untyped: Untyped<'de>,
    ) -> Self {
        Self {
            columns,
            cells,
            decimal_comma,
            untyped,
            next_column: 0,
            next_cell: 0,
            is_at_row: false,
            has_untyped: false,
            spoiled: None,
        }
    }

    #[inline]
    fn by_cell(&mut self) -> &mut Self {
        self.is_at_row = false;
        self
    }

    #[inline]
    fn take(&mut self) -> Result<&'de str, RowError> {
        let cell = self.cells.get(self.next_cell).ok_or_else(|| RowError::custom("the row has too few fields"))?;
        self.next_cell += 1;
        Ok(cell)
    }

    /// Takes a number that needs no cleaning.
    #[inline]
    fn take_plain<N: FromStr>(&mut self) -> Option<N> {
        let value = self.cells.get(self.next_cell).filter(|_| !self.decimal_comma)?.parse().ok()?;
        self.next_cell += 1;
        Some(value)
    }

    fn take_number(&mut self) -> Result<Cow<'de, str>, RowError> {
        with_point(self.take()?.trim(), self.decimal_comma)
            .ok_or_else(|| RowError::custom("with decimal_comma, a number cannot contain a point"))
    }

    fn decimal<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, RowError> {
        let text = self.take_number()?;
        if text.contains(',') {
            return Err(bad_number("a decimal", &text, "it contains a comma"));
        }
        visit_text(visitor, &text)
    }

    #[inline]
    fn value<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, RowError> {
        let at = self.next_cell;
        seed.deserialize(&mut *self)
            .map_err(|error| error.at(self.columns.get(at), self.cells.get(at).map_or("", |cell| cell)))
    }
}

/// A number's text with a decimal point. `None` if it has a point that may group thousands.
#[inline]
fn with_point(text: &str, decimal_comma: bool) -> Option<Cow<'_, str>> {
    if !decimal_comma {
        return Some(text.into());
    }
    (!text.contains('.')).then(|| text.replace(',', ".").into())
}

/// Whether a number would lose part of this text, as with a postcode, a phone number, a long id or the name `Nan`.
fn is_changed_as_number(text: &str, number: f64) -> bool {
    matches!(text.as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..])
        || !number.is_finite()
        || !(text.parse::<u64>().is_ok() || text.parse::<i64>().is_ok() || is_float(text))
}

/// Whether a sink that prints this number gives its text back.
fn is_printed_as(text: &str, number: f64) -> bool {
    if text.parse::<i128>().is_ok() {
        return !matches!(text.as_bytes(), [b'+', ..] | [b'0', _, ..] | [b'-', b'0', ..]);
    }
    // The longest float has 327 characters.
    let mut printed = io::Cursor::new([0; 400]);
    write!(printed, "{number}").is_ok() && printed.get_ref().get(..printed.position() as usize) == Some(text.as_bytes())
}

/// Whether [`Untyped::Buffered`] passes this cell as a number.
pub(super) fn is_buffered_number(cell: &str, decimal_comma: bool) -> bool {
    with_point(cell, decimal_comma)
        .is_some_and(|text| text.parse().is_ok_and(|number| !is_changed_as_number(&text, number)))
}

#[cold]
fn undecided(column: &Column) -> RowError {
    RowError::Header(Mismatch::Ambiguous(format!(
        "column {0} has a number whose spelling would change, as 1.10 would to 1.1, and the sink stores that column \
         as text. To keep such cells as text, call text_columns(&[{0}]). If the transform needs numbers, call \
         text_columns(&[])",
        quote(&column.name)
    )))
}

fn parse_bool(text: &str) -> Option<bool> {
    let is_any = |words: [&str; 5]| words.iter().any(|word| text.trim().eq_ignore_ascii_case(word));
    if is_any(["true", "t", "yes", "y", "1"]) {
        return Some(true);
    }
    is_any(["false", "f", "no", "n", "0"]).then_some(false)
}

/// Keeps `.000`, which may group thousands.
fn without_zero_fraction(text: &str) -> &str {
    text.strip_suffix(".0").or_else(|| text.strip_suffix(".00")).unwrap_or(text)
}

fn bad_number(kind: &str, text: &str, error: impl fmt::Display) -> RowError {
    let remedy = if text.contains(',') { "; remove thousands separators, or set decimal_comma(true)" } else { "" };
    RowError::Value(format!("expected {kind} ({error}){remedy}"))
}

macro_rules! integers {
    ($($method:ident $visit:ident $kind:ty),*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
            if let Some(value) = self.take_plain::<$kind>() {
                return visitor.$visit(value);
            }
            let text = self.take_number()?;
            let parsed = without_zero_fraction(&text).parse();
            visitor.$visit(parsed.map_err(|error| bad_number("an integer", &text, error))?)
        }
    )*};
}

macro_rules! floats {
    ($($method:ident $visit:ident),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
            let text = self.take_number()?;
            visitor.$visit(parse_float(&text).map_err(|error| bad_number("a number", &text, error))?)
        }
    )*};
}

/// Defines methods that ignore every argument except the visitor.
macro_rules! methods {
    ($cells:ident, $visitor:ident; $($method:ident($($ignored:ty),*) => $body:expr;)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>($cells, $(_: $ignored,)* $visitor: V) -> Result<V::Value, RowError> {
            $body
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Cells<'de> {
    type Error = RowError;

    integers! {
        deserialize_i8 visit_i8 i8, deserialize_i16 visit_i16 i16, deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64, deserialize_i128 visit_i128 i128,
        deserialize_u8 visit_u8 u8, deserialize_u16 visit_u16 u16, deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64, deserialize_u128 visit_u128 u128
    }

    floats! { deserialize_f32 visit_f32, deserialize_f64 visit_f64 }

    methods! {
        self, visitor;
        deserialize_char() => visitor.visit_char(self.take()?.parse().map_err(RowError::custom)?);
        deserialize_string() => visitor.visit_str(self.take()?);
        deserialize_identifier() => visitor.visit_str(self.take()?);
        deserialize_bytes() => visitor.visit_borrowed_bytes(self.take()?.as_bytes());
        deserialize_byte_buf() => visitor.visit_byte_buf(self.take()?.into());
        deserialize_unit() => visitor.visit_unit();
        deserialize_unit_struct(&str) => visitor.visit_unit();
        deserialize_newtype_struct(&str) => visitor.visit_newtype_struct(self);
        deserialize_seq() => visitor.visit_seq(self.by_cell());
        deserialize_tuple(usize) => visitor.visit_seq(self.by_cell());
        deserialize_tuple_struct(&str, usize) => visitor.visit_seq(self.by_cell());
        deserialize_map() => visitor.visit_map(self.by_cell());
        deserialize_struct(&str, &[&str]) => visitor.visit_map(self.by_cell());
        deserialize_enum(&str, &[&str]) => visitor.visit_enum(BorrowedStrDeserializer::new(self.take()?));
        deserialize_ignored_any() => self.take().and_then(|_| visitor.visit_unit());
    }

    #[inline]
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        if is_decimal::<V>() { self.decimal(visitor) } else { visitor.visit_borrowed_str(self.take()?) }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        visitor.visit_bool(parse_bool(self.take()?).ok_or_else(|| RowError::custom("expected true or false"))?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        if self.cells.get(self.next_cell).is_some_and(|cell| !cell.is_empty())
            || (self.is_at_row && self.cells.iter().any(|cell| !cell.is_empty()))
        {
            return visitor.visit_some(self);
        }
        self.next_cell += 1;
        visitor.visit_none()
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        if is_decimal::<V>() {
            return self.decimal(visitor);
        }
        self.has_untyped = true;
        if self.is_at_row {
            return visitor.visit_map(self.by_cell());
        }
        let column = self.columns.get(self.next_cell);
        // If a number would print differently, as 1.10 does, `Kept` leaves it as text and `Undecided` stops the job.
        let spelling = column.map_or(Spelling::Irrelevant, |column| column.spelling);
        let text = self.take()?;
        let long_numbers = match self.untyped {
            Untyped::Text => return visitor.visit_str(text),
            Untyped::Buffered if spelling == Spelling::Kept => return visitor.visit_str(text),
            Untyped::Buffered => None,
            Untyped::Inferred(long_numbers) => Some(long_numbers),
        };
        if let Ok(flag) = text.parse() {
            return visitor.visit_bool(flag);
        }
        let Some(number) = with_point(text, self.decimal_comma) else { return visitor.visit_str(text) };
        let Ok(float) = number.parse::<f64>() else { return visitor.visit_str(text) };
        // If the type rejects a row, `Inferred` reads it again, and `next_is_text` then lets such cells be numbers.
        let stays_text = match long_numbers {
            Some(long_numbers) => is_changed_as_number(&number, float) && long_numbers.next_is_text(),
            None => is_changed_as_number(&number, float),
        };
        if stays_text {
            // A decimal type needs the point.
            let is_long = Digits::of(&number).is_some() && !is_float(&number);
            return visitor.visit_str(if is_long { &number } else { text });
        }
        if let Some(column) = column
            && spelling != Spelling::Irrelevant
            && !is_printed_as(text, float)
        {
            return if spelling == Spelling::Kept { visitor.visit_str(text) } else { Err(undecided(column)) };
        }
        if let Ok(integer) = text.parse() {
            return visitor.visit_u64(integer);
        }
        if let Ok(integer) = text.parse() {
            return visitor.visit_i64(integer);
        }
        visitor.visit_f64(float)
    }
}

impl<'de> SeqAccess<'de> for Cells<'de> {
    type Error = RowError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, RowError> {
        (self.next_cell < self.cells.len()).then(|| self.value(seed)).transpose()
    }
}

impl<'de> MapAccess<'de> for Cells<'de> {
    type Error = RowError;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, RowError> {
        while let Some(column) = self.columns.get(self.next_column) {
            self.next_column += 1;
            match &column.field {
                Some(field) => return seed.deserialize(BorrowedStrDeserializer::new(field)).map(Some),
                None => self.next_cell += 1, // No field reads this column.
            }
        }
        Ok(None)
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, RowError> {
        if self.spoiled == Some(self.next_cell) {
            self.next_cell += 1;
            return seed.deserialize(BytesDeserializer::new(&[0xff]));
        }
        self.value(seed)
    }
}
