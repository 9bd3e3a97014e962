//! Deserializes rows into the user's types.

use std::{fmt::Display, str::FromStr};

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, MapAccess, Visitor,
    value::{MapAccessDeserializer, SeqDeserializer},
};
use serde_json::Error;

use super::{
    Column, Value,
    types::{Datum, Kind, bytea},
};

pub(super) fn from_columns<'a, T: DeserializeOwned>(
    columns: impl Iterator<Item = (&'a Column, Value<'a>)>,
) -> Result<T, Error> {
    T::deserialize(MapAccessDeserializer::new(Fields { columns, current: None }))
}

struct Fields<'a, I> {
    columns: I,
    current: Option<(&'a Column, Value<'a>)>,
}

impl<'de, 'a, I: Iterator<Item = (&'a Column, Value<'a>)>> MapAccess<'de> for Fields<'a, I> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.current = self.columns.next();
        self.current.as_ref().map(|(column, _)| seed.deserialize(column.name.as_str().into_deserializer())).transpose()
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        let (column, value) =
            self.current.take().ok_or_else(|| Error::custom("a value was requested before its key"))?;
        seed.deserialize(column.encoding.interpret(value))
            .map_err(|error| Error::custom(format!("column {:?} of type {}: {error}", column.name, column.type_name)))
    }
}

fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, Error> {
    text.parse()
        .map_err(|error| Error::custom(format!("{text:.40} is not a valid {}: {error}", std::any::type_name::<T>())))
}

fn json(text: &str) -> serde_json::Deserializer<serde_json::de::IoRead<&[u8]>> {
    serde_json::Deserializer::from_reader(text.as_bytes())
}

/// The field's type decides how a number is parsed, so that `numeric` columns fit too.
macro_rules! numbers {
    ($($method:ident $visit:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self {
                Self::Scalar(_, text) => visitor.$visit(parse(&text)?),
                other => other.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for Datum<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Self::Null => visitor.visit_unit(),
            Self::Unchanged => Err(Error::custom(
                "the update omits this large, unchanged value; run ALTER TABLE ... REPLICA IDENTITY FULL to include it in \
                 future updates",
            )),
            Self::Array(items) => SeqDeserializer::new(items.into_iter()).deserialize_any(visitor),
            Self::Scalar(Kind::Bool, text) => visitor.visit_bool(text == "t"),
            Self::Scalar(Kind::Integer, text) => visitor.visit_i64(parse(&text)?),
            Self::Scalar(Kind::Float, text) => match parse::<f64>(&text)? {
                number if number.is_finite() => visitor.visit_f64(number),
                // `serde_json::Value` would turn these into null.
                _ => visitor.visit_str(&text),
            },
            Self::Scalar(Kind::Bytes, text) => {
                SeqDeserializer::new(bytea(&text).map_err(Error::custom)?.into_iter()).deserialize_any(visitor)
            }
            Self::Scalar(Kind::Json, text) => json(&text).deserialize_any(visitor),
            Self::Scalar(Kind::Timestamp | Kind::Text, text) => visitor.visit_str(&text),
        }
    }

    numbers! {
        deserialize_i8 visit_i8 deserialize_i16 visit_i16 deserialize_i32 visit_i32 deserialize_i64 visit_i64
        deserialize_u8 visit_u8 deserialize_u16 visit_u16 deserialize_u32 visit_u32 deserialize_u64 visit_u64
        deserialize_i128 visit_i128 deserialize_u128 visit_u128 deserialize_f32 visit_f32 deserialize_f64 visit_f64
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Self::Scalar(_, text) => visitor.visit_str(&text),
            other => other.deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if matches!(self, Self::Null) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        match self {
            Self::Scalar(Kind::Json, text) => json(&text).deserialize_newtype_struct(name, visitor),
            other => visitor.visit_newtype_struct(other),
        }
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self {
            Self::Scalar(Kind::Json, text) => json(&text).deserialize_enum(name, variants, visitor),
            Self::Scalar(_, text) => visitor.visit_enum(text.into_deserializer()),
            other => other.deserialize_any(visitor),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! { bool char bytes byte_buf unit unit_struct seq tuple tuple_struct map struct identifier }
}

impl IntoDeserializer<'_, Error> for Datum<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
