//! A serialized value as a tree, so that it can be matched with a schema's order of fields and its unions.

use std::{any::type_name, borrow::Cow};

use ratified_runtime::{spi::JsonNumber, value::from_json};
use serde::{
    Serialize, Serializer,
    ser::{
        SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple, SerializeTupleStruct,
        SerializeTupleVariant,
    },
};
use serde_json::{Number, Value};

use super::{Problem, RAW_VALUE};

/// The name of a string from a `serde_json::Value`, or from a type that may hide one. No Avro type has it.
pub(super) const OTHER_STRING: &str = "$other";
/// The name of a Rust string in a newtype, whose own type says nothing about it.
const PLAIN_STRING: &str = "$plain";
/// The name of the digits of a `serde_json::Number` that no primitive type holds.
const LONG_NUMBER: &str = "$number";
/// The name of `Some(Value::Null)`, which is the JSON document `null` where the schema has one.
pub(super) const JSON_NULL: &str = "$null";

#[derive(Debug)]
pub(super) enum Tree {
    Null,
    /// `Value::Null`, which is a missing value wherever the schema allows one.
    Unit,
    Boolean(bool),
    Integer(i128),
    Float(f64),
    Text(String),
    Bytes(Vec<u8>),
    List(Vec<Tree>),
    Fields(Vec<(Cow<'static, str>, Tree)>),
    /// A struct or a variant. Its name chooses among the types of a union.
    Named(&'static str, Box<Tree>),
}

impl Tree {
    pub(super) fn of<T: Serialize + ?Sized>(value: &T) -> Result<Self, Problem> {
        match JsonNumber::of(value) {
            Some(JsonNumber::Long(digits)) => return Ok(Self::Named(LONG_NUMBER, Self::Text(digits).into())),
            Some(number) => return number.serialize(Builder), // A `serde_json::Number` under `arbitrary_precision`.
            None => {}
        }
        Ok(match value.serialize(Builder)? {
            text @ Self::Text(_) if !is_string(type_name::<T>()) => Self::Named(OTHER_STRING, text.into()),
            tree => tree,
        })
    }

    pub(super) fn unnamed(&self) -> &Self {
        if let Self::Named(_, inner) = self { inner.unnamed() } else { self }
    }

    pub(super) fn innermost_name(&self) -> Option<&'static str> {
        if let Self::Named(name, inner) = self { inner.innermost_name().or(Some(name)) } else { None }
    }

    /// The text of a `RawValue`.
    pub(super) fn raw(&self) -> Option<&str> {
        let Self::Text(text) = self.unnamed() else { return None };
        (self.innermost_name() == Some(RAW_VALUE)).then_some(text)
    }

    pub(super) fn json(&self) -> Result<Value, Problem> {
        if let Some(text) = self.raw() {
            return from_json(text).map_err(Problem::invalid);
        }
        let number = |number: Option<Number>| number.ok_or_else(|| Problem::invalid("JSON cannot hold this number"));
        let entry = |(name, value): &(Cow<'static, str>, Self)| Ok((name.to_string(), value.json()?));
        Ok(match self {
            Self::Null | Self::Unit => Value::Null,
            Self::Boolean(value) => (*value).into(),
            Self::Integer(value) => number(Number::from_i128(*value))?.into(),
            Self::Float(value) => number(Number::from_f64(*value))?.into(),
            Self::Text(text) => text.as_str().into(),
            Self::Bytes(bytes) => bytes.as_slice().into(),
            Self::List(items) => items.iter().map(Self::json).collect::<Result<_, _>>()?,
            Self::Fields(fields) => Value::Object(fields.iter().map(entry).collect::<Result<_, Problem>>()?),
            Self::Named(name, inner) => match (*name, &**inner) {
                (LONG_NUMBER, Self::Text(digits)) => from_json(digits).map_err(Problem::invalid)?,
                _ => inner.json()?,
            },
        })
    }

    /// A scalar's value, or else its kind.
    pub(super) fn shown(&self) -> String {
        match self {
            Self::Integer(value) => value.to_string(),
            Self::Float(value) => format!("{value:?}"),
            Self::Text(text) => format!("{:?}", format!("{text:.100}")),
            other => other.kind().to_owned(),
        }
    }

    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Null | Self::Unit => "null",
            Self::Boolean(_) => "a boolean",
            Self::Integer(_) => "an integer",
            Self::Float(_) => "a float",
            Self::Text(_) => "a string",
            Self::Bytes(_) => "bytes",
            Self::List(_) => "a sequence",
            Self::Fields(_) => "a struct or map",
            Self::Named(_, inner) => inner.kind(),
        }
    }
}

/// Whether a type is a Rust string, or an `Option` or a pointer with one.
fn is_string(name: &str) -> bool {
    let name = name.trim_end_matches('>');
    name.ends_with("alloc::string::String")
        || name.ends_with("::SharedText")
        || name.rsplit(['&', '<', ' ']).next() == Some("str")
}

struct Builder;

macro_rules! scalars {
    ($($variant:ident: $($method:ident($kind:ty)),+;)*) => {$($(
        fn $method(self, value: $kind) -> Result<Tree, Problem> {
            Ok(Tree::$variant(value.into()))
        }
    )+)*};
}

impl Serializer for Builder {
    type Ok = Tree;
    type Error = Problem;
    type SerializeSeq = Parts;
    type SerializeTuple = Parts;
    type SerializeTupleStruct = Parts;
    type SerializeTupleVariant = Parts;
    type SerializeMap = Parts;
    type SerializeStruct = Parts;
    type SerializeStructVariant = Parts;

    scalars! {
        Boolean: serialize_bool(bool);
        Integer: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128);
        Integer: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64);
        Float: serialize_f32(f32), serialize_f64(f64);
        Text: serialize_char(char), serialize_str(&str);
        Bytes: serialize_bytes(&[u8]);
    }

    fn serialize_u128(self, value: u128) -> Result<Tree, Problem> {
        value.try_into().map(Tree::Integer).map_err(Problem::invalid)
    }

    fn serialize_none(self) -> Result<Tree, Problem> {
        Ok(Tree::Null)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Tree, Problem> {
        Ok(match value.serialize(self)? {
            Tree::Unit => Tree::Named(JSON_NULL, Tree::Unit.into()),
            tree => tree,
        })
    }

    fn serialize_unit(self) -> Result<Tree, Problem> {
        Ok(Tree::Unit)
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<Tree, Problem> {
        Ok(Tree::Named(name, Tree::Fields(Vec::new()).into()))
    }

    fn serialize_unit_variant(self, name: &'static str, _: u32, variant: &'static str) -> Result<Tree, Problem> {
        Ok(Tree::Named(name, Tree::Named(OTHER_STRING, Tree::Text(variant.to_owned()).into()).into()))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<Tree, Problem> {
        Ok(match Tree::of(value)? {
            text @ Tree::Text(_) => Tree::Named(PLAIN_STRING, text.into()),
            tree => tree,
        })
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Tree, Problem> {
        Ok(Tree::Named(variant, Tree::of(value)?.into()))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts, Problem> {
        Ok(Parts::default())
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts, Problem> {
        Ok(Parts::default())
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Parts, Problem> {
        Ok(Parts::default())
    }

    fn serialize_tuple_variant(self, _: &'static str, _: u32, name: &'static str, _: usize) -> Result<Parts, Problem> {
        Ok(Parts { name: Some(name), ..Parts::default() })
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Parts, Problem> {
        Ok(Parts::default())
    }

    fn serialize_struct(self, name: &'static str, size: usize) -> Result<Parts, Problem> {
        Ok(Parts { name: Some(name), fields: Vec::with_capacity(size), ..Parts::default() })
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        name: &'static str,
        size: usize,
    ) -> Result<Parts, Problem> {
        self.serialize_struct(name, size)
    }
}

#[derive(Default)]
struct Parts {
    name: Option<&'static str>,
    items: Vec<Tree>,
    fields: Vec<(Cow<'static, str>, Tree)>,
    key: String,
}

fn named(name: Option<&'static str>, tree: Tree) -> Result<Tree, Problem> {
    let Some(name) = name else { return Ok(tree) };
    Ok(Tree::Named(name, tree.into()))
}

macro_rules! sequences {
    ($($kind:ident::$method:ident),*) => {$(
        impl $kind for Parts {
            type Ok = Tree;
            type Error = Problem;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Problem> {
                Tree::of(value).map(|item| self.items.push(item))
            }

            fn end(self) -> Result<Tree, Problem> {
                named(self.name, Tree::List(self.items))
            }
        }
    )*};
}

sequences!(
    SerializeSeq::serialize_element,
    SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field
);

macro_rules! structs {
    ($($kind:ident),*) => {$(
        impl $kind for Parts {
            type Ok = Tree;
            type Error = Problem;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Problem> {
                Tree::of(value).map(|value| self.fields.push((name.into(), value)))
            }

            fn end(mut self) -> Result<Tree, Problem> {
                let raw = self.fields.pop_if(|(name, _)| name == RAW_VALUE);
                named(self.name, raw.map_or(Tree::Fields(self.fields), |(_, text)| text))
            }
        }
    )*};
}

structs!(SerializeStruct, SerializeStructVariant);

impl SerializeMap for Parts {
    type Ok = Tree;
    type Error = Problem;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Problem> {
        self.key = match Tree::of(key)?.unnamed() {
            Tree::Text(text) => text.clone(),
            other => return Err(Problem::Mismatch(format!("a map's key is {}, not a string", other.kind()))),
        };
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Problem> {
        Tree::of(value).map(|value| self.fields.push((std::mem::take(&mut self.key).into(), value)))
    }

    fn end(self) -> Result<Tree, Problem> {
        Ok(Tree::Fields(self.fields))
    }
}
