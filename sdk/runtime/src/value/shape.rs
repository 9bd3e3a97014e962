//! The structure of a value, from which a sink chooses the type of a new column.

use std::{collections::HashMap, mem};

use serde::{
    Serialize, Serializer,
    ser::{Error as _, Impossible, SerializeMap, SerializeSeq, SerializeStruct, SerializeTuple, SerializeTupleStruct},
};
use serde_json::{Error, Value};

use super::JsonNumber;

/// The kinds of value that a field has had.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Shape {
    /// Only nulls.
    #[default]
    Null,
    /// Booleans.
    Boolean,
    /// Integers of any width.
    Integer,
    /// Floats, possibly mixed with integers.
    Float,
    /// Strings, and types that serialize as one.
    Text,
    /// Byte strings.
    Bytes,
    /// Sequences or tuples, with the shape of their elements.
    List(Box<Shape>),
    /// Structs or maps, with their fields in order of appearance.
    Fields(Vec<(String, Shape)>),
    /// Anything else, such as an enum with data or raw JSON.
    Other,
}

impl Shape {
    /// The shape of one value.
    pub fn of<T: Serialize + ?Sized>(value: &T) -> Self {
        match JsonNumber::of(value) {
            Some(JsonNumber::Unsigned(_) | JsonNumber::Signed(_)) => Self::Integer,
            Some(_) => Self::Float,
            None => value.serialize(Probe).unwrap_or(Self::Other),
        }
    }

    /// Widens this shape to cover `other`. If their kinds conflict, this one stays.
    pub fn merge(&mut self, other: Self) {
        match (self, other) {
            (own @ Self::Null, other) | (own @ Self::Integer, other @ Self::Float) => *own = other,
            (Self::List(own), Self::List(other)) => own.merge(*other),
            (Self::Fields(own), Self::Fields(other)) => {
                let known: HashMap<_, _> = own.iter().map(|(name, _)| name.clone()).zip(0..).collect();
                for (name, shape) in other {
                    match known.get(&name).and_then(|index: &usize| own.get_mut(*index)) {
                        Some((_, earlier)) => earlier.merge(shape),
                        None => own.push((name, shape)),
                    }
                }
            }
            _ => {}
        }
    }
}

struct Probe;

macro_rules! scalars {
    ($($shape:ident: $($method:ident($($kind:ty),*)),+;)*) => {$($(
        fn $method(self, $(_: $kind),*) -> Result<Shape, Error> {
            Ok(Shape::$shape)
        }
    )+)*};
}

type Never = Impossible<Shape, Error>;

impl Serializer for Probe {
    type Ok = Shape;
    type Error = Error;
    type SerializeSeq = Elements;
    type SerializeTuple = Elements;
    type SerializeTupleStruct = Elements;
    type SerializeMap = Members;
    type SerializeStruct = Members;
    type SerializeTupleVariant = Never;
    type SerializeStructVariant = Never;

    scalars! {
        Null: serialize_none(), serialize_unit(), serialize_unit_struct(&'static str);
        Boolean: serialize_bool(bool);
        Integer: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128);
        Integer: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128);
        Float: serialize_f32(f32), serialize_f64(f64);
        Text: serialize_char(char), serialize_str(&str), serialize_unit_variant(&'static str, u32, &'static str);
        Bytes: serialize_bytes(&[u8]);
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<Shape, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: ?Sized>(self, _: &str, _: u32, _: &str, _: &T) -> Result<Shape, Error> {
        Ok(Shape::Other)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, _: &str, _: usize) -> Result<Never, Error> {
        Err(Error::custom("an enum with data"))
    }

    fn serialize_struct_variant(self, _: &str, _: u32, _: &str, _: usize) -> Result<Never, Error> {
        Err(Error::custom("an enum with data"))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Elements, Error> {
        Ok(Elements::default())
    }

    fn serialize_tuple(self, _: usize) -> Result<Elements, Error> {
        Ok(Elements::default())
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Elements, Error> {
        Ok(Elements::default())
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Members, Error> {
        Ok(Members::default())
    }

    fn serialize_struct(self, name: &str, _: usize) -> Result<Members, Error> {
        if name.starts_with("$serde_json") { Err(Error::custom("raw JSON")) } else { Ok(Members::default()) }
    }
}

/// The shapes of runs of elements, each with its length. A merge costs as much as both shapes, so only equal runs are
/// merged. Objects with distinct keys would otherwise take quadratic time.
#[derive(Default)]
struct Elements(Vec<(usize, Shape)>);

impl Elements {
    fn push(&mut self, mut shape: Shape) {
        let mut length = 1;
        while let Some((_, mut earlier)) = self.0.pop_if(|(earlier_length, _)| *earlier_length == length) {
            earlier.merge(shape);
            shape = earlier;
            length *= 2;
        }
        self.0.push((length, shape));
    }

    fn into_shape(self) -> Shape {
        let mut all = Shape::Null;
        for (_, shape) in self.0 {
            all.merge(shape);
        }
        Shape::List(Box::new(all))
    }
}

macro_rules! sequences {
    ($($kind:ident::$method:ident),*) => {$(
        impl $kind for Elements {
            type Ok = Shape;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.push(Shape::of(value));
                Ok(())
            }

            fn end(self) -> Result<Shape, Error> {
                Ok(self.into_shape())
            }
        }
    )*};
}

sequences!(SerializeSeq::serialize_element, SerializeTuple::serialize_element, SerializeTupleStruct::serialize_field);

#[derive(Default)]
struct Members {
    fields: Vec<(String, Shape)>,
    key: String,
}

impl SerializeStruct for Members {
    type Ok = Shape;
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        self.fields.push((name.to_owned(), Shape::of(value)));
        Ok(())
    }

    fn skip_field(&mut self, name: &str) -> Result<(), Error> {
        self.fields.push((name.to_owned(), Shape::Null));
        Ok(())
    }

    fn end(self) -> Result<Shape, Error> {
        Ok(Shape::Fields(self.fields))
    }
}

impl SerializeMap for Members {
    type Ok = Shape;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = match serde_json::to_value(key)? {
            Value::String(name) => name,
            other => other.to_string(),
        };
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.fields.push((mem::take(&mut self.key), Shape::of(value)));
        Ok(())
    }

    fn end(self) -> Result<Shape, Error> {
        Ok(Shape::Fields(self.fields))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn merging_widens_numbers_fills_gaps_and_keeps_the_first_of_two_kinds() {
        let mut shape = Shape::of(&json!({"a": 1, "b": [], "c": "text", "d": null}));
        shape.merge(Shape::of(&json!({"a": 1.5, "b": [null, true], "c": 2, "e": {"f": 1}})));
        let field = |name: &str, shape| (name.to_owned(), shape);
        let expected = vec![
            field("a", Shape::Float),
            field("b", Shape::List(Box::new(Shape::Boolean))),
            field("c", Shape::Text),
            field("d", Shape::Null),
            field("e", Shape::Fields(vec![field("f", Shape::Integer)])),
        ];
        assert_eq!(shape, Shape::Fields(expected));
    }

    #[test]
    fn values_that_json_would_lose_are_not_null() {
        assert_eq!(Shape::of(&f64::NAN), Shape::Float);
        assert_eq!(Shape::of(&Ok::<u8, u8>(1)), Shape::Other);
        assert_eq!(Shape::of(&serde_json::value::to_raw_value(&1).unwrap()), Shape::Other);
    }
}
