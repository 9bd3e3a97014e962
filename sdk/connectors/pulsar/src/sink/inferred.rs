//! Describes a struct with an Avro schema, as Apache's clients do for JSON messages.
//!
//! A value shows only some of its type. A field that it does not reveal, such as `None`, is left out, as JSON allows.

use std::{any::type_name, cell::RefCell, collections::BTreeSet, fmt::Error};

use serde::{
    Serialize, Serializer,
    ser::{Impossible, SerializeSeq, SerializeStruct},
};
use serde_json::{Value, json};

pub(super) fn describe<R: Serialize>(record: &R) -> Option<Value> {
    let mut schema = Describer(&RefCell::default()).of(record).ok()?;
    // An `Option` gives `["null", type]`. Its `None` is a tombstone, which is no part of the schema.
    schema = schema.get_mut(1).map(Value::take).unwrap_or(schema);
    (schema.get("type")? == "record").then_some(schema)
}

/// Has the names of the records that are described, since Avro allows each only once.
#[derive(Clone, Copy)]
struct Describer<'a>(&'a RefCell<BTreeSet<&'static str>>);

impl Describer<'_> {
    fn of<T: Serialize + ?Sized>(self, value: &T) -> Result<Value, Error> {
        // The next JSON value may be of any other type.
        if type_name::<T>().contains("serde_json::") { Err(Error) } else { value.serialize(self) }
    }
}

fn is_name(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

macro_rules! types {
    ($($result:expr => $output:ty: $($method:ident($($argument:ty),*)),+;)*) => {$($(
        fn $method(self, $(_: $argument),*) -> Result<$output, Error> {
            $result
        }
    )+)*};
}

type Never = Impossible<Value, Error>;

impl<'a> Serializer for Describer<'a> {
    type Ok = Value;
    type Error = Error;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Never;

    types! {
        Ok("boolean".into()) => Value: serialize_bool(bool);
        Ok("int".into()) => Value: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32),
            serialize_u8(u8), serialize_u16(u16);
        Ok("long".into()) => Value: serialize_i64(i64), serialize_u32(u32), serialize_u64(u64);
        Ok("float".into()) => Value: serialize_f32(f32);
        Ok("double".into()) => Value: serialize_f64(f64);
        Ok("string".into()) => Value: serialize_char(char), serialize_str(&str),
            serialize_unit_variant(&str, u32, &str);
        Err(Error) => Value: serialize_bytes(&[u8]), serialize_none(), serialize_unit(), serialize_unit_struct(&str);
        Err(Error) => Never: serialize_map(Option<usize>), serialize_tuple(usize), serialize_tuple_struct(&str, usize);
        Err(Error) => Never: serialize_tuple_variant(&str, u32, &str, usize),
            serialize_struct_variant(&str, u32, &str, usize);
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Value, Error> {
        self.of(value).map(|inner| if inner.is_array() { inner } else { json!(["null", inner]) })
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<Value, Error> {
        self.of(value)
    }

    fn serialize_newtype_variant<T: ?Sized>(self, _: &str, _: u32, _: &str, _: &T) -> Result<Value, Error> {
        Err(Error)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        Ok(Parts { describer: self, name: "", parts: Vec::new() })
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Parts<'a>, Error> {
        let is_new = is_name(name) && self.0.borrow_mut().insert(name);
        is_new.then(|| Parts { describer: self, name, parts: Vec::new() }).ok_or(Error)
    }
}

/// The fields of a struct, or the first item of a sequence.
struct Parts<'a> {
    describer: Describer<'a>,
    name: &'static str,
    parts: Vec<Value>,
}

impl SerializeSeq for Parts<'_> {
    type Ok = Value;
    type Error = Error;

    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        if self.parts.is_empty() {
            self.parts.push(self.describer.of(value)?);
        }
        Ok(())
    }

    fn end(self) -> Result<Value, Error> {
        Ok(json!({"type": "array", "items": self.parts.first().ok_or(Error)?}))
    }
}

impl SerializeStruct for Parts<'_> {
    type Ok = Value;
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        match self.describer.of(value) {
            // An array is a union with null.
            Ok(kind @ Value::Array(_)) if is_name(name) => {
                self.parts.push(json!({"name": name, "type": kind, "default": null}));
            }
            Ok(kind) if is_name(name) => self.parts.push(json!({"name": name, "type": kind})),
            _ => {}
        }
        Ok(())
    }

    fn end(self) -> Result<Value, Error> {
        Ok(json!({"type": "record", "name": self.name, "fields": self.parts}))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_struct_is_described_by_the_fields_that_its_value_reveals() {
        #[derive(Serialize)]
        struct Row {
            id: i64,
            notes: Option<Vec<&'static str>>,
            absent: Option<i64>,
            any: Value,
        }
        let row = Row { id: 1, notes: Some(vec!["a"]), absent: None, any: json!(1) };
        let notes = json!({"name": "notes", "type": ["null", {"type": "array", "items": "string"}], "default": null});
        let expected = json!({"type": "record", "name": "Row", "fields": [{"name": "id", "type": "long"}, notes]});
        assert_eq!([describe(&Some(row)), describe(&7), describe(&json!({"id": 1}))], [Some(expected), None, None]);
    }
}
