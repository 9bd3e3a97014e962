//! Deserializes the cells of a row.
//!
//! Apart from hexadecimal integers and numbers that it would change, every row that the `csv` crate's deserializer
//! accepts gives the same value here. That one cannot name the column of a custom error, distinguish a missing column
//! from a bad value, or read a spreadsheet's `TRUE`. It also takes the first cell for the whole row if the row type is
//! an `Option` or accepts any value.

use std::{borrow::Cow, cell::Cell, fmt, str::FromStr};

use ratified_runtime::spi::{
    Digits, LongNumbers, beginning, is_decimal, is_float, parse_float, visit_text, with_long_numbers,
};
use serde::{
    Deserializer,
    de::{
        self, DeserializeOwned, DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor,
        value::BorrowedStrDeserializer,
    },
};
use thiserror::Error;

use super::{
    columns::{Column, Mismatch, Scalar, list, quote},
    guesses,
    hidden::trace::{self, Event},
    row::RowFault,
    shape::Shape,
};
use crate::records::text_columns::Spelling;

/// A type's own message may repeat the whole value.
const MAX_MESSAGE_BYTES: usize = 1000;

#[derive(Debug, Error)]
pub(crate) enum RowError {
    /// No row of this file can be read.
    #[error("the header does not match the row type")]
    Header(Mismatch),
    /// A bad value whose column is not attached yet.
    #[error("{0}")]
    Value(String),
    #[error("{0}")]
    Row(RowFault),
}

impl RowError {
    #[cold]
    pub(super) fn at(self, column: Option<&Column>, value: &str) -> Self {
        let (Self::Value(why), Some(column)) = (&self, column) else { return self };
        Self::Row(RowFault::Invalid { why: format!("column {}, value {}: {why}", quote(&column.name), quote(value)) })
    }
}

impl de::Error for RowError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        trace::record(|| Event::Invalid(message.to_string()));
        Self::Value(beginning(&message.to_string(), MAX_MESSAGE_BYTES).to_owned())
    }

    fn missing_field(field: &'static str) -> Self {
        trace::record(|| Event::MissingField(field));
        Self::Header(Mismatch::Missing(field.to_owned()))
    }

    fn unknown_field(field: &str, _: &'static [&'static str]) -> Self {
        trace::record(|| Event::UnknownField);
        let why = format!("the row type does not allow column {}; set rename_column or ignore_column", quote(field));
        Self::Header(Mismatch::Ambiguous(why))
    }

    fn duplicate_field(field: &'static str) -> Self {
        trace::record(|| Event::DuplicateField);
        Self::Header(Mismatch::Ambiguous(format!("two columns match {field:?}; rename one, or set ignore_column")))
    }
}

/// How the rows of a source are deserialized.
#[derive(Debug, Clone, Copy)]
pub(super) struct RowType {
    scope: Scope,
    decimal_comma: bool,
}

/// What the next value is read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scope {
    Row,
    /// A row that is not `None` even if it has no cells.
    Probe,
    Cell,
}

impl RowType {
    pub(super) fn new(shape: &Shape, decimal_comma: bool) -> Self {
        Self { scope: if matches!(shape, Shape::Cell) { Scope::Cell } else { Scope::Row }, decimal_comma }
    }

    #[inline]
    pub(super) fn deserialize<T: DeserializeOwned>(
        self,
        columns: &[Column],
        cells: &[Cow<'_, str>],
    ) -> Result<T, RowError> {
        let Self { scope, decimal_comma } = self;
        let has_inferred = &Cell::new(false);
        let attempt = |scope, numbers: Option<&LongNumbers>, corrected: &[usize]| {
            T::deserialize(&mut Cells {
                columns,
                cells,
                next_key: 0,
                next: 0,
                scope,
                decimal_comma,
                numbers,
                corrected,
                has_inferred,
                filler: None,
            })
        };
        let inferred =
            |scope, corrected: &[usize]| with_long_numbers(|numbers| attempt(scope, Some(numbers), corrected));
        let result = match inferred(scope, &[]) {
            // The second attempt would make every cell text.
            Err(error @ RowError::Header(Mismatch::Ambiguous(_))) if columns.iter().any(Column::is_undecided) => {
                Err(error)
            }
            Err(error) if has_inferred.get() => {
                let mut result = attempt(scope, None, &[]);
                // An untagged enum of numbers and text can be the type of a single column.
                if result.is_err() && cells.len() == 1 {
                    result = inferred(Scope::Cell, &[]).or_else(|_| attempt(Scope::Cell, None, &[]));
                }
                result.or_else(|_| guesses::correct(cells, error, &|corrected| inferred(scope, corrected)))
            }
            result => result,
        };
        result.map_err(|error| name_column(explain(error, columns), columns, cells))
    }
}

/// Reads one cell, as a type that states what it expects.
#[inline]
pub(super) fn deserialize_cell<T: DeserializeOwned>(cell: &[Cow<'_, str>], decimal_comma: bool) -> Result<T, RowError> {
    let has_inferred = &Cell::new(false);
    T::deserialize(&mut Cells {
        columns: &[],
        cells: cell,
        next_key: 0,
        next: 0,
        scope: Scope::Cell,
        decimal_comma,
        numbers: None,
        corrected: &[],
        has_inferred,
        filler: None,
    })
}

/// Some of a row's cells.
#[derive(Default)]
pub(crate) struct PartialRow<'a> {
    pub(super) columns: Vec<Column>,
    pub(super) cells: Vec<Cow<'a, str>>,
    /// See [`Cells::corrected`].
    pub(super) corrected: Vec<usize>,
    pub(super) decimal_comma: bool,
}

/// The value of a column that has no cell. It is never text, so a type's own parser sees only the file's values.
#[derive(Clone, Copy)]
pub(crate) enum Filler {
    Null,
    /// Invalid UTF-8, which nearly every type rejects.
    Bytes,
}

/// [`probe`] for one row type.
pub(super) type Probe = fn(&PartialRow<'_>, Option<Filler>);

/// Deserializes a row only for its [`trace`].
pub(super) fn probe<T: DeserializeOwned>(row: &PartialRow<'_>, filler: Option<Filler>) {
    let _ = T::deserialize(&mut Cells {
        columns: &row.columns,
        cells: &row.cells,
        next_key: 0,
        next: 0,
        scope: Scope::Probe,
        decimal_comma: row.decimal_comma,
        numbers: Some(&LongNumbers::default()),
        corrected: &row.corrected,
        has_inferred: &Cell::new(false),
        filler,
    });
}

/// Adds the column to the error of a buffered value, if only one cell has the value that the error quotes.
#[cold]
fn name_column(error: RowError, columns: &[Column], cells: &[Cow<'_, str>]) -> RowError {
    let RowError::Value(why) = &error else { return error };
    let Some((found, _)) = why.rsplit_once(", expected ") else { return error };
    let is_quoted = |cell: &str| found.ends_with(&format!(" {cell:?}")) || found.ends_with(&format!(" `{cell}`"));
    let mut suspects = columns.iter().zip(cells).filter(|(_, cell)| is_quoted(cell));
    match (suspects.next(), suspects.next()) {
        (Some((column, cell)), None) => error.at(Some(column), cell),
        _ => error,
    }
}

#[cold]
fn explain(error: RowError, columns: &[Column]) -> RowError {
    let fields = || columns.iter().filter_map(|column| column.field.as_ref());
    match error {
        // A hand-written `Deserialize` may report an empty cell this way.
        RowError::Header(Mismatch::Missing(field)) if fields().any(|present| *present == field) => {
            RowError::Value(format!("column {field:?} has no value"))
        }
        // Every cell is a valid string, so the row is not at fault.
        RowError::Value(why) if why.starts_with("invalid type") && why.ends_with("expected a string") => {
            RowError::Header(Mismatch::Ambiguous(format!(
                "a flattened struct or an enum has too many cells that could be text or numbers ({why}); use a plain \
                 struct as the row type"
            )))
        }
        RowError::Value(why) if why.starts_with(guesses::NO_VARIANT) => RowError::Value(format!(
            "{why}; a variant needs named fields that fit the columns {}. Correct the row, or set column_names or \
             rename_column",
            list(fields())
        )),
        RowError::Value(why) if why.starts_with("invalid type: unit variant") => RowError::Value(
            "an enum variant with fields needs a column that names it; add #[serde(tag = \"COLUMN\")] to the enum"
                .to_owned(),
        ),
        RowError::Value(why) if why.starts_with("unknown variant") => RowError::Value(format!(
            "{why}; the variant is read from the first column, unless #[serde(tag)] or a field names another"
        )),
        error => error,
    }
}

/// Whether a number would lose part of this text, as with a postcode, a phone number, a long id or the name `Nan`.
fn is_changed_as_number(text: &str, number: f64) -> bool {
    matches!(text.as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..])
        || !number.is_finite()
        || !(text.parse::<u64>().is_ok() || text.parse::<i64>().is_ok() || is_float(text))
}

/// Whether a sink that prints this number gives its text back.
fn is_printed_as(text: &str, number: f64) -> bool {
    text.parse::<i128>().map_or_else(|_| number.to_string(), |integer| integer.to_string()) == text
}

struct Cells<'de> {
    columns: &'de [Column],
    cells: &'de [Cow<'de, str>],
    next_key: usize,
    next: usize,
    scope: Scope,
    decimal_comma: bool,
    /// For a type that does not state what it expects, such as a flattened field or a JSON value. With `None`, such a
    /// type gets every cell as text.
    numbers: Option<&'de LongNumbers>,
    /// The cells that such a type gets as text, or as null if they are empty.
    corrected: &'de [usize],
    has_inferred: &'de Cell<bool>,
    filler: Option<Filler>,
}

impl<'de> Cells<'de> {
    #[inline]
    fn by_cell(&mut self) -> &mut Self {
        self.scope = Scope::Cell;
        self
    }

    #[inline]
    fn take(&mut self) -> Result<&'de str, RowError> {
        let cell = self.cells.get(self.next).ok_or_else(|| RowError::custom("the row has too few fields"))?;
        self.next += 1;
        Ok(cell)
    }

    fn next_filler(&self) -> Option<Filler> {
        self.filler.filter(|_| self.next >= self.cells.len())
    }

    /// Takes a number that needs no cleaning.
    #[inline]
    fn take_plain<N: FromStr>(&mut self) -> Option<N> {
        let value = self.cells.get(self.next).filter(|_| !self.decimal_comma)?.parse().ok()?;
        self.next += 1;
        Some(value)
    }

    fn take_number(&mut self) -> Result<Cow<'de, str>, RowError> {
        match self.take()?.trim() {
            text if !self.decimal_comma => Ok(text.into()),
            text if text.contains('.') => Err(RowError::custom("with decimal_comma, a number cannot contain a point")),
            text => Ok(text.replace(',', ".").into()),
        }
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
        let at = self.next;
        seed.deserialize(&mut *self)
            .map_err(|error| error.at(self.columns.get(at), self.cells.get(at).map_or("", |cell| cell)))
    }
}

fn parse_bool(text: &str) -> Option<bool> {
    let is_any = |words: [&str; 5]| words.iter().any(|word| text.trim().eq_ignore_ascii_case(word));
    let is_true = is_any(["true", "t", "yes", "y", "1"]);
    (is_true || is_any(["false", "f", "no", "n", "0"])).then_some(is_true)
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
        deserialize_str() => if is_decimal::<V>() { self.decimal(visitor) } else { visitor.visit_borrowed_str(self.take()?) };
        deserialize_string() => visitor.visit_str(self.take()?);
        deserialize_identifier() => if self.next_filler().is_some() { visitor.visit_unit() } else { visitor.visit_str(self.take()?) };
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

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        visitor.visit_bool(parse_bool(self.take()?).ok_or_else(|| RowError::custom("expected true or false"))?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        if self.cells.get(self.next).is_some_and(|cell| !cell.is_empty())
            || self.scope == Scope::Probe
            || (self.scope == Scope::Row && self.cells.iter().any(|cell| !cell.is_empty()))
        {
            return visitor.visit_some(self);
        }
        self.next += 1;
        visitor.visit_none()
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, RowError> {
        if is_decimal::<V>() {
            return self.decimal(visitor);
        }
        self.has_inferred.set(true);
        if self.scope != Scope::Cell {
            return visitor.visit_map(self.by_cell());
        }
        match self.next_filler() {
            Some(Filler::Null) => return visitor.visit_unit(),
            Some(Filler::Bytes) => return visitor.visit_bytes(&[0xff]),
            None => {}
        }
        let scalar = self.columns.get(self.next).and_then(|column| column.scalar);
        let is_corrected = self.corrected.contains(&self.next);
        let text = self.take()?;
        if is_corrected {
            return if text.is_empty() { visitor.visit_unit() } else { visitor.visit_str(text) };
        }
        let Some(numbers) = self.numbers else { return visitor.visit_str(text) };
        if let Ok(flag) = text.parse() {
            return visitor.visit_bool(flag);
        }
        if scalar == Some(Scalar::Bool)
            && let Some(flag) = parse_bool(text)
        {
            return visitor.visit_bool(flag);
        }
        self.next -= 1;
        let is_numeric = matches!(scalar, Some(Scalar::Integer | Scalar::Float));
        let number = self.take_number().ok().filter(|_| is_numeric || text == text.trim());
        let Some((float, number)) = number.and_then(|number| Some((number.parse::<f64>().ok()?, number))) else {
            return visitor.visit_str(text);
        };
        let is_wanted = is_numeric && float.is_finite();
        if !is_wanted && is_changed_as_number(&number, float) && numbers.next_is_text() {
            // A decimal type needs the point.
            let is_long = Digits::of(&number).is_some() && !is_float(&number);
            return visitor.visit_str(if is_long { &number } else { text });
        }
        let column = self.columns.get(self.next - 1).filter(|_| scalar.is_none());
        match column.map(|column| (column.spelling, &column.name)) {
            None | Some((Spelling::Irrelevant, _)) => {}
            Some(_) if is_printed_as(text, float) => {}
            Some((Spelling::Kept, _)) => return visitor.visit_str(text),
            Some((Spelling::Undecided, name)) => {
                return Err(RowError::Header(Mismatch::Ambiguous(format!(
                    "column {0} has a number whose spelling would change, as 1.10 would to 1.1, and the sink stores \
                     that column as text. To keep such cells as text, call text_columns(&[{0}]). If the transform \
                     needs numbers, call text_columns(&[])",
                    quote(name)
                ))));
            }
        }
        let integer = if scalar == Some(Scalar::Integer) { without_zero_fraction(&number) } else { text };
        macro_rules! first_that_parses {
            ($($visit:ident),*) => {$(
                if let Ok(value) = integer.parse() {
                    return visitor.$visit(value);
                }
            )*};
        }
        first_that_parses!(visit_u64, visit_i64);
        visitor.visit_f64(float)
    }
}

impl<'de> SeqAccess<'de> for Cells<'de> {
    type Error = RowError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, RowError> {
        (self.next < self.cells.len()).then(|| self.value(seed)).transpose()
    }
}

impl<'de> MapAccess<'de> for Cells<'de> {
    type Error = RowError;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, RowError> {
        while let Some(column) = self.columns.get(self.next_key) {
            self.next_key += 1;
            match &column.field {
                Some(field) => return seed.deserialize(BorrowedStrDeserializer::new(field)).map(Some),
                None => self.next += 1,
            }
        }
        Ok(None)
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, RowError> {
        self.value(seed)
    }
}
