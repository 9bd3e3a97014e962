//! Makes the numbers of a `serde_json::Value` behave the same if another crate enables serde_json's
//! `arbitrary_precision`.
//!
//! With that feature, a number is text, and passes through serde as a struct with one field.

use std::{any::type_name, fmt};

use serde::{
    Serialize, Serializer,
    de::{self, Visitor},
    ser::{Impossible, SerializeStruct},
};

use super::number::is_float;

/// Whether the feature is enabled. Only then does a number own memory.
pub(crate) const HAS_ARBITRARY_PRECISION: bool = std::mem::needs_drop::<serde_json::Number>();
/// The name of the struct and of its field.
pub(crate) const NUMBER_TOKEN: &str = "$serde_json::private::Number";

/// A `serde_json::Number` under the feature `arbitrary_precision`. It serializes as it would without that feature, or
/// as its digits if no primitive type holds it.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(untagged)]
pub enum JsonNumber {
    /// An integer that is not negative.
    Unsigned(u64),
    /// A negative integer.
    Signed(i64),
    /// A number that an `f64` keeps.
    Float(f64),
    /// Any other number.
    Long(String),
}

impl JsonNumber {
    /// `None` for any other value, and always without the feature.
    #[inline]
    pub fn of<T: Serialize + ?Sized>(value: &T) -> Option<Self> {
        if HAS_ARBITRARY_PRECISION { value.serialize(Probe(None)).ok() } else { None }
    }

    pub(crate) fn parse(text: &str) -> Self {
        let signed = || text.parse().ok().filter(|number| *number < 0).map(Self::Signed);
        let float = || text.parse().ok().filter(|_| is_float(text)).map(Self::Float);
        text.parse()
            .ok()
            .map(Self::Unsigned)
            .or_else(signed)
            .or_else(float)
            .unwrap_or_else(|| Self::Long(text.to_owned()))
    }

    pub(crate) fn visit<'de, V: Visitor<'de>, E: de::Error>(self, visitor: V) -> Result<V::Value, E> {
        match self {
            Self::Unsigned(number) => visitor.visit_u64(number),
            Self::Signed(number) => visitor.visit_i64(number),
            Self::Float(number) => visitor.visit_f64(number),
            Self::Long(digits) => visitor.visit_string(digits),
        }
    }
}

/// Whether a visitor builds a `Value` or a `Number` that keeps any digits.
pub(super) fn keeps_digits<V>() -> bool {
    let name = type_name::<V>();
    HAS_ARBITRARY_PRECISION
        && name.contains("serde_json::")
        && (name.contains("ValueVisitor") || name.contains("NumberVisitor"))
}

/// Fails for anything but a number.
struct Probe(Option<JsonNumber>);

type Never = Impossible<JsonNumber, fmt::Error>;

macro_rules! other {
    ($result:ty: $($method:ident($($argument:ty),*)),*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$result, fmt::Error> {
            Err(fmt::Error)
        })*
    };
}

impl Serializer for Probe {
    type Ok = JsonNumber;
    type Error = fmt::Error;
    type SerializeStruct = Self;
    type SerializeMap = Never;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeStructVariant = Never;

    other!(JsonNumber: serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_f32(f32),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_f64(f64),
        serialize_none(), serialize_unit(), serialize_unit_struct(&'static str),
        serialize_unit_variant(&'static str, u32, &'static str));
    other!(Never: serialize_map(Option<usize>), serialize_seq(Option<usize>), serialize_tuple(usize),
        serialize_tuple_struct(&'static str, usize), serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize));

    fn serialize_newtype_variant<T: ?Sized>(self, _: &str, _: u32, _: &str, _: &T) -> Result<JsonNumber, fmt::Error> {
        Err(fmt::Error)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<JsonNumber, fmt::Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<JsonNumber, fmt::Error> {
        value.serialize(self)
    }

    fn serialize_struct(self, name: &str, _: usize) -> Result<Self, fmt::Error> {
        if name == NUMBER_TOKEN { Ok(self) } else { Err(fmt::Error) }
    }
}

impl SerializeStruct for Probe {
    type Ok = JsonNumber;
    type Error = fmt::Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, _: &str, digits: &T) -> Result<(), fmt::Error> {
        self.0 = serde_json::to_value(digits).ok().and_then(|digits| digits.as_str().map(JsonNumber::parse));
        Ok(())
    }

    fn end(self) -> Result<JsonNumber, fmt::Error> {
        self.0.ok_or(fmt::Error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    #[serde(rename = "$serde_json::private::Number")]
    struct Number {
        #[serde(rename = "$serde_json::private::Number")]
        digits: &'static str,
    }

    #[test]
    fn a_number_becomes_the_primitive_that_keeps_it() {
        let long = "12345678901234567.89";
        let numbers = ["7", "-7", "1.50", long].map(|digits| Some(Number { digits }).serialize(Probe(None)).unwrap());
        let expected = [
            JsonNumber::Unsigned(7),
            JsonNumber::Signed(-7),
            JsonNumber::Float(1.5),
            JsonNumber::Long(long.to_owned()),
        ];
        assert_eq!(numbers, expected);
        assert!("7".serialize(Probe(None)).is_err());
    }

    #[test]
    fn the_feature_is_detected() {
        let printed = "1.50".parse::<serde_json::Number>().unwrap().to_string();
        assert_eq!(printed == "1.50", HAS_ARBITRARY_PRECISION);
    }
}
