//! Deserializes rows into the user's types.

mod error;

use std::{any::type_name, cell::Cell, fmt::Display, num::ParseFloatError, ptr, slice, str::FromStr};

use ratified_runtime::value::{
    Json, LongNumbers,
    ambiguous::{Ambiguous, Wrapped},
    from_json, parse_float, visit_text, with_long_numbers,
};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, MapAccess, Visitor,
    value::{MapAccessDeserializer, SeqDeserializer, UnitDeserializer},
};

use self::error::{Error, probing};
use super::{
    Column, Value,
    types::{Datum, Kind, bytea},
};

const HIDDEN: &str = "a flattened struct, an enum or a newtype would change this JSON document; read the column as an \
                      Option<String> in a plain struct";

pub(super) fn from_columns<'a, T: DeserializeOwned>(
    columns: impl Iterator<Item = (&'a Column, Value<'a>)>,
) -> Result<T, Error> {
    let data: Vec<_> = columns.map(|(column, value)| (column, column.encoding.interpret(value))).collect();
    let found = Found::default();
    let read = |mode| {
        with_long_numbers(|numbers| {
            let reading = Reading { numbers, found: &found, mode };
            T::deserialize(MapAccessDeserializer::new(Fields { columns: data.iter(), current: None, reading }))
        })
    };
    let value = match read(Mode::WrappedNull) {
        Err(_) if !found.ambiguous.get().is_empty() => read(Mode::Plain),
        value => value,
    }?;
    if found.has_hidden.get() && Ambiguous::ANY.is_announced() {
        for (column, datum) in data.iter().filter(|(column, _)| column.encoding.is_json()) {
            let probe = || probing(|| read(Mode::Probe(column)).is_ok());
            let is_changed = (has_document(datum, &is_string_or_null) && probe().1)
                || (has_document(datum, &|text| from_json::<serde_json::Value>(text).is_err()) && probe().0);
            if is_changed {
                return Err(in_column(column, HIDDEN));
            }
        }
    }
    found.ambiguous.get().note();
    Ok(value)
}

fn is_string_or_null(document: &str) -> bool {
    document.trim_ascii_start().starts_with(['"', 'n'])
}

fn has_document(datum: &Datum<'_>, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    match datum {
        Datum::Scalar(Kind::Json, text) => is_wanted(text),
        Datum::Array(items) => items.iter().any(|item| has_document(item, is_wanted)),
        _ => false,
    }
}

fn in_column(column: &Column, why: impl Display) -> Error {
    Error::custom(format!("column {:?} of type {}: {why}", column.name, column.type_name))
}

#[derive(Default)]
struct Found {
    ambiguous: Cell<Ambiguous>,
    /// A flattened struct, an enum of rows or a newtype has got a string, null or a long number from a JSON column.
    has_hidden: Cell<bool>,
}

/// How a JSON column is passed to serde's buffer.
#[derive(Clone, Copy)]
enum Mode<'de> {
    Plain,
    /// The document `null` is `Some`, for an `Option<serde_json::Value>`. Other types may reject that.
    WrappedNull,
    /// This column gets a value that only a `serde_json::Value` accepts.
    Probe(&'de Column),
}

/// One attempt to deserialize a row.
#[derive(Clone, Copy)]
struct Reading<'de> {
    numbers: &'de LongNumbers,
    found: &'de Found,
    mode: Mode<'de>,
}

struct Fields<'de, 'a> {
    columns: slice::Iter<'de, (&'a Column, Datum<'a>)>,
    current: Option<&'de (&'a Column, Datum<'a>)>,
    reading: Reading<'de>,
}

impl<'de> MapAccess<'de> for Fields<'de, '_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.current = self.columns.next();
        self.current.map(|(column, _)| seed.deserialize(column.name.as_str().into_deserializer())).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let (column, datum) =
            self.current.take().ok_or_else(|| Error::custom("a value was requested before its key"))?;
        let is_hidden = type_name::<V>().contains("serde") && type_name::<V>().contains("::content::Content");
        seed.deserialize(Field { datum, column, reading: self.reading, is_hidden, is_in_option: false })
            .map_err(|error| in_column(column, error))
    }
}

#[derive(Clone, Copy)]
struct Field<'de> {
    datum: &'de Datum<'de>,
    column: &'de Column,
    reading: Reading<'de>,
    /// serde buffers the whole row.
    is_hidden: bool,
    /// The Rust type is the content of an `Option`.
    is_in_option: bool,
}

impl<'de> Field<'de> {
    fn pass_on(self, kind: Ambiguous) -> Result<(), Error> {
        self.reading.found.ambiguous.set(self.reading.found.ambiguous.get() | kind);
        kind.check_read(self.is_in_option).map_err(Error::custom)
    }

    fn document<V: Visitor<'de>>(self, text: &'de str, visitor: V) -> Result<V::Value, Error> {
        let (kind, Reading { numbers, found, mode }) = (Ambiguous::of(text), self.reading);
        self.pass_on(kind)?;
        let document = match mode {
            _ if !self.is_hidden => Wrapped(Json::new(text, numbers), 0),
            Mode::Probe(column) if ptr::eq(column, self.column) => Wrapped(Json::new("null", numbers), 2),
            Mode::WrappedNull if kind == Ambiguous::NULL => Wrapped(Json::new(text, numbers), 1),
            _ => Wrapped(Json::new(text, numbers), 0),
        };
        let value = document.deserialize_any(visitor)?;
        if self.is_hidden && (numbers.has_any() || is_string_or_null(text)) {
            found.has_hidden.set(true);
        }
        Ok(value)
    }
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, Error> {
    text.parse().map_err(|error| Error::custom(format!("{text:.40} is not a valid {}: {error}", type_name::<T>())))
}

fn float<F: FromStr<Err = ParseFloatError> + Into<f64> + Copy>(text: &str) -> Result<F, Error> {
    parse_float(text).map_err(|why| Error::custom(format!("{text:.40} is not a valid {}: {why}", type_name::<F>())))
}

/// The field's type decides how a number is parsed, so that `numeric` columns fit too.
macro_rules! numbers {
    ($parse:ident: $($method:ident $visit:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self.datum {
                Datum::Scalar(_, text) => visitor.$visit($parse(text)?),
                _ => self.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Field<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.datum {
            Datum::Null if self.column.encoding.is_json() => {
                self.pass_on(Ambiguous::MISSING).and_then(|()| visitor.visit_unit())
            }
            Datum::Null => visitor.visit_unit(),
            Datum::Unchanged => Err(Error::custom(
                "the update omits this large, unchanged value; run ALTER TABLE ... REPLICA IDENTITY FULL to include it in \
                 future updates",
            )),
            Datum::Array(items) => {
                SeqDeserializer::new(items.iter().map(|datum| Self { datum, is_in_option: false, ..self }))
                    .deserialize_any(visitor)
            }
            Datum::Scalar(Kind::Bool, text) => visitor.visit_bool(text == "t"),
            Datum::Scalar(Kind::Integer, text) => visitor.visit_i64(parse(text)?),
            Datum::Scalar(Kind::Float, text) => match parse::<f64>(text)? {
                number if number.is_finite() => visitor.visit_f64(number),
                // `serde_json::Value` would turn these into null.
                _ => visit_text(visitor, text),
            },
            Datum::Scalar(Kind::Bytes, text) => {
                SeqDeserializer::new(bytea(text).map_err(Error::custom)?.into_iter()).deserialize_any(visitor)
            }
            Datum::Scalar(Kind::Json, text) => self.document(text, visitor),
            Datum::Scalar(Kind::Timestamp | Kind::Text, text) => visit_text(visitor, text),
        }
    }

    numbers! {
        parse: deserialize_i8 visit_i8 deserialize_i16 visit_i16 deserialize_i32 visit_i32 deserialize_i64 visit_i64
        deserialize_u8 visit_u8 deserialize_u16 visit_u16 deserialize_u32 visit_u32 deserialize_u64 visit_u64
        deserialize_i128 visit_i128 deserialize_u128 visit_u128
    }

    numbers! { float: deserialize_f32 visit_f32 deserialize_f64 visit_f64 }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.datum {
            Datum::Scalar(_, text) => visit_text(visitor, text),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if matches!(self.datum, Datum::Null) {
            visitor.visit_none()
        } else {
            visitor.visit_some(Self { is_in_option: true, ..self })
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        match self.datum {
            Datum::Scalar(Kind::Json, text) => {
                if !name.ends_with("::RawValue") {
                    if matches!(self.reading.mode, Mode::Probe(column) if ptr::eq(column, self.column)) {
                        return visitor.visit_newtype_struct(Wrapped(UnitDeserializer::<Error>::new(), 2));
                    } else if is_string_or_null(text) {
                        self.reading.found.has_hidden.set(true);
                    }
                    self.pass_on(Ambiguous::of(text))?;
                }
                Ok(Json::new(text, self.reading.numbers).deserialize_newtype_struct(name, visitor)?)
            }
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self.datum {
            Datum::Scalar(Kind::Json, text) => {
                Ok(Json::new(text, self.reading.numbers).deserialize_enum(name, variants, visitor)?)
            }
            Datum::Scalar(_, text) => visitor.visit_enum(text.as_ref().into_deserializer()),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! { bool char bytes byte_buf unit unit_struct seq tuple tuple_struct map struct identifier }
}

impl<'de> IntoDeserializer<'de, Error> for Field<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
