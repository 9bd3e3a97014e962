//! Finds out how a type wants to be deserialized, without giving it any value.

use ratified_runtime::spi::is_decimal;
use serde::{
    Deserializer,
    de::{DeserializeOwned, DeserializeSeed, Error as _, MapAccess, Visitor, value::Error},
    forward_to_deserialize_any,
};

#[derive(Debug, Clone)]
pub(crate) enum Shape {
    /// The field names, including aliases.
    Struct(Vec<String>),
    /// A map or a JSON value.
    Map,
    /// A tagged or untagged enum, or a struct with a flattened field. serde buffers its cells, and lists neither the
    /// names nor the types of its fields.
    Buffered,
    /// A tuple or a sequence.
    Positional,
    /// A single value, such as a number.
    Cell,
}

impl Shape {
    pub(super) fn of<T: DeserializeOwned>() -> Self {
        let mut shape = Self::Cell;
        // The probe always fails, after recording the request.
        let _ = T::deserialize(Probe(&mut shape));
        shape
    }

    pub(super) fn fields(&self) -> &[String] {
        if let Self::Struct(fields) = self { fields } else { &[] }
    }

    pub(super) fn has_field(&self, name: &str) -> bool {
        self.fields().iter().any(|field| field == name)
    }
}

struct Probe<'a>(&'a mut Shape);

fn no_value<T>() -> Result<T, Error> {
    Err(Error::custom("no value"))
}

macro_rules! expects {
    ($shape:ident: $($method:ident($($argument:ty),*)),*) => {
        $(fn $method<V: Visitor<'de>>(self, $(_: $argument,)* _: V) -> Result<V::Value, Error> {
            *self.0 = Shape::$shape;
            no_value()
        })*
    };
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if is_decimal::<V>() { no_value() } else { visitor.visit_map(self) }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, Error> {
        *self.0 = Shape::Struct(fields.iter().map(|&field| field.to_owned()).collect());
        no_value()
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        *self.0 = Shape::Map;
        visitor.visit_map(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    expects!(Positional: deserialize_seq(), deserialize_tuple(usize), deserialize_tuple_struct(&str, usize),
        deserialize_ignored_any());
    expects!(Cell: deserialize_str(), deserialize_string(), deserialize_enum(&str, &[&str]));
    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit unit_struct identifier
    }
}

/// Only a visitor that accepts a map requests a key.
impl<'de> MapAccess<'de> for Probe<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        *self.0 = Shape::Buffered;
        seed.deserialize(KeyProbe(self.0))?;
        no_value()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, _: S) -> Result<S::Value, Error> {
        no_value()
    }
}

/// A map requests its keys as text. A derived type requests an identifier, or any value.
struct KeyProbe<'a>(&'a mut Shape);

impl<'de> Deserializer<'de> for KeyProbe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        no_value()
    }

    expects!(Map: deserialize_str(), deserialize_string(), deserialize_char(), deserialize_bytes(),
        deserialize_byte_buf(), deserialize_newtype_struct(&str), deserialize_enum(&str, &[&str]));
    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 option unit unit_struct seq tuple tuple_struct map struct
        identifier ignored_any
    }
}
