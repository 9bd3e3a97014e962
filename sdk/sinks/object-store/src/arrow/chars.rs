//! Finds the `char` fields of a type, which `serde_arrow` does not distinguish from `u32`.

use std::cell::RefCell;

use arrow_schema::{DataType, FieldRef};
use serde::{
    Deserializer,
    de::{
        DeserializeOwned, IntoDeserializer, Visitor,
        value::{Error, MapDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};

/// `root` is the struct that was traced from `T`. Compare the results with its descendants by pointer.
pub(super) fn char_fields<T: DeserializeOwned>(root: &FieldRef) -> Vec<FieldRef> {
    let found = RefCell::default();
    // Only the requests that `T` makes matter, not the value.
    let _ = T::deserialize(Sample { field: root, found: &found });
    found.into_inner()
}

/// Supplies a default value for a field, with one element in every list and map.
#[derive(Clone, Copy)]
struct Sample<'a> {
    field: &'a FieldRef,
    found: &'a RefCell<Vec<FieldRef>>,
}

impl Sample<'_> {
    fn children(self) -> impl Iterator<Item = Self> {
        let fields: &[FieldRef] = match self.field.data_type() {
            DataType::Struct(fields) => fields,
            DataType::List(item) | DataType::Map(item, _) => std::slice::from_ref(item),
            _ => &[],
        };
        fields.iter().map(move |field| Self { field, ..self })
    }
}

impl IntoDeserializer<'_> for Sample<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Sample<'_> {
    type Error = Error;

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 str string bytes byte_buf unit unit_struct seq map struct identifier
        ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.field.data_type() {
            DataType::Struct(_) => visitor
                .visit_map(MapDeserializer::new(self.children().map(|child| (child.field.name().as_str(), child)))),
            DataType::Map(..) => {
                let mut pair = self.children().flat_map(Self::children);
                visitor.visit_map(MapDeserializer::new(pair.next().zip(pair.next()).into_iter()))
            }
            DataType::List(_) => self.deserialize_tuple(1, visitor),
            DataType::Boolean => visitor.visit_bool(false),
            DataType::Binary => visitor.visit_borrowed_bytes(&[]),
            kind if kind.is_floating() => visitor.visit_f32(0.0),
            kind if kind.is_signed_integer() => visitor.visit_i64(0),
            kind if kind.is_unsigned_integer() => visitor.visit_u64(0),
            _ => visitor.visit_borrowed_str(""),
        }
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.found.borrow_mut().push(self.field.clone());
        visitor.visit_char('\0')
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(self.children()))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, variants: &[&str], visitor: V) -> Result<V::Value, Error> {
        visitor.visit_enum(variants.first().copied().unwrap_or_default().into_deserializer())
    }
}
