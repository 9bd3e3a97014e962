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

use super::{number::is_float, struct_only::reject_all_but_structs};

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
        if let Ok(number) = text.parse::<u64>() {
            return Self::Unsigned(number);
        }
        if let Ok(number @ ..0) = text.parse::<i64>() {
            return Self::Signed(number);
        }
        match text.parse::<f64>() {
            Ok(number) if is_float(text) => Self::Float(number),
            _ => Self::Long(text.to_owned()),
        }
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

impl Serializer for Probe {
    type Ok = JsonNumber;

    reject_all_but_structs!();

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
