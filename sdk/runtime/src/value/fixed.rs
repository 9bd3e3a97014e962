//! Tells records whose type fixes their fields from those whose content does.

use serde::{
    Serialize, Serializer,
    ser::{Error as _, Impossible, SerializeStruct},
};
use serde_json::Error;

/// Whether this is a struct that has written all its fields, so that every value of its type has the same ones.
pub fn has_fixed_fields(record: &impl Serialize) -> bool {
    record.serialize(StructOnly).is_ok()
}

struct StructOnly;

macro_rules! other {
    ($result:ty: $($method:ident($($argument:ty),*)),*) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$result, Error> {
            Err(Error::custom("not a struct"))
        })*
    };
}

type Never = Impossible<(), Error>;

impl Serializer for StructOnly {
    type Ok = ();
    type Error = Error;
    type SerializeStruct = Self;
    type SerializeMap = Never;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeStructVariant = Never;

    other!((): serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_f32(f32),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_f64(f64),
        serialize_none(), serialize_unit(), serialize_unit_struct(&'static str),
        serialize_unit_variant(&'static str, u32, &'static str));
    other!(Never: serialize_map(Option<usize>), serialize_seq(Option<usize>), serialize_tuple(usize),
        serialize_tuple_struct(&'static str, usize), serialize_tuple_variant(&'static str, u32, &'static str, usize),
        serialize_struct_variant(&'static str, u32, &'static str, usize));

    fn serialize_newtype_variant<T: ?Sized>(self, _: &str, _: u32, _: &str, _: &T) -> Result<(), Error> {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }
}

impl SerializeStruct for StructOnly {
    type Ok = ();
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, _: &str, _: &T) -> Result<(), Error> {
        Ok(())
    }

    fn skip_field(&mut self, _: &str) -> Result<(), Error> {
        Self.serialize_unit()
    }

    fn end(self) -> Result<(), Error> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_struct_has_fixed_fields() {
        #[derive(Serialize)]
        struct Order {
            #[serde(skip_serializing_if = "Option::is_none")]
            note: Option<u8>,
        }
        assert!(has_fixed_fields(&Order { note: Some(1) }));
        assert!(!has_fixed_fields(&Order { note: None }));
        assert!(!has_fixed_fields(&serde_json::json!({ "note": 1 })));
    }
}
