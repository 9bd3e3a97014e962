//! Deserializes rows into the user's types.

use std::{any::type_name, cell::Cell, fmt::Display, num::ParseFloatError, slice, str::FromStr};

use ratified_runtime::{
    spi::{
        LongNumbers,
        document::{WOULD_LOSE_QUOTES, Wrapped, is_quoted_json},
        parse_float, visit_text, with_long_numbers,
    },
    value::Json,
};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, MapAccess, Visitor,
    value::{MapAccessDeserializer, SeqDeserializer},
};
use serde_json::Error;

use super::{
    Column, Value,
    types::{Datum, Kind, bytea},
};

/// With `rejects_quoted_json`, a document such as `"123"` is an error, except in a Rust string.
pub(super) fn from_columns<'a, T: DeserializeOwned>(
    columns: impl Iterator<Item = (&'a Column, Value<'a>)>,
    rejects_quoted_json: bool,
) -> Result<T, Error> {
    let data: Vec<_> = columns.map(|(column, value)| (column, column.encoding.interpret(value))).collect();
    let has_wrapped_null = Cell::new(false);
    // `with_long_numbers` passes a JSON number that an `f64` would change as text, or else retries it as a number.
    let read = |wraps_null| {
        with_long_numbers(|numbers| {
            let attempt = Attempt { numbers, rejects_quoted_json, wraps_null, has_wrapped_null: &has_wrapped_null };
            T::deserialize(MapAccessDeserializer::new(Fields { columns: data.iter(), current: None, attempt }))
        })
    };
    match read(true) {
        Err(_) if has_wrapped_null.get() => read(false),
        value => value,
    }
}

#[derive(Clone, Copy)]
struct Attempt<'de> {
    numbers: &'de LongNumbers,
    rejects_quoted_json: bool,
    /// serde's buffer gets the document `null` as `Some`, so that an `Option<serde_json::Value>` keeps it. Other types
    /// may reject that.
    wraps_null: bool,
    has_wrapped_null: &'de Cell<bool>,
}

struct Fields<'de, 'a> {
    columns: slice::Iter<'de, (&'a Column, Datum<'a>)>,
    current: Option<&'de (&'a Column, Datum<'a>)>,
    attempt: Attempt<'de>,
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
        // serde buffers the fields of a flattened struct or an enum of rows.
        let is_buffered = type_name::<V>().contains("serde") && type_name::<V>().contains("::content::Content");
        let attempt = Attempt { wraps_null: self.attempt.wraps_null && is_buffered, ..self.attempt };
        seed.deserialize(Field { datum, attempt })
            .map_err(|error| Error::custom(format!("column {:?} of type {}: {error}", column.name, column.type_name)))
    }
}

#[derive(Clone, Copy)]
struct Field<'de> {
    datum: &'de Datum<'de>,
    attempt: Attempt<'de>,
}

impl<'de> Field<'de> {
    fn document(self, text: &'de str) -> Result<Json<'de, 'de>, Error> {
        if self.attempt.rejects_quoted_json && is_quoted_json(text) {
            return Err(Error::custom(WOULD_LOSE_QUOTES));
        }
        Ok(Json::new(text, self.attempt.numbers))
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
            Datum::Null => visitor.visit_unit(),
            Datum::Unchanged => Err(Error::custom(
                "the update omits this large, unchanged value; run ALTER TABLE ... REPLICA IDENTITY FULL to include it \
                 in future updates",
            )),
            Datum::Array(items) => {
                SeqDeserializer::new(items.iter().map(|datum| Self { datum, ..self })).deserialize_any(visitor)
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
            Datum::Scalar(Kind::Json, text) if self.attempt.wraps_null && text.trim_ascii() == "null" => {
                self.attempt.has_wrapped_null.set(true);
                Wrapped(self.document(text)?, 1).deserialize_any(visitor) // The document is inside one `Some`.
            }
            Datum::Scalar(Kind::Json, text) => self.document(text)?.deserialize_any(visitor),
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
        if matches!(self.datum, Datum::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        match self.datum {
            Datum::Scalar(Kind::Json, text) if name.ends_with("::RawValue") => {
                Json::new(text, self.attempt.numbers).deserialize_newtype_struct(name, visitor)
            }
            Datum::Scalar(Kind::Json, text) => self.document(text)?.deserialize_newtype_struct(name, visitor),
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
                Json::new(text, self.attempt.numbers).deserialize_enum(name, variants, visitor)
            }
            Datum::Scalar(_, text) => visitor.visit_enum(text.as_ref().into_deserializer()),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        bool char bytes byte_buf unit unit_struct seq tuple tuple_struct map struct identifier
    }
}

impl<'de> IntoDeserializer<'de, Error> for Field<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
