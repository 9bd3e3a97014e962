//! Finds out how a type wants to be deserialized, without giving it any value.

use serde::{
    Deserializer,
    de::{DeserializeOwned, Error as _, Visitor, value::Error},
    forward_to_deserialize_any,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Shape {
    /// The field names, including aliases.
    Struct(Vec<String>),
    /// A map, or a struct with a flattened field.
    Map,
    Positional,
}

impl Shape {
    pub(super) fn of<T: DeserializeOwned>() -> Self {
        let mut shape = Self::Positional;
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

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("no value"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = Shape::Struct(fields.iter().map(|&field| field.to_owned()).collect());
        self.deserialize_any(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        *self.0 = Shape::Map;
        self.deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct seq
        tuple tuple_struct enum identifier ignored_any
    }
}
