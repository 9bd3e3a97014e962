//! Asks a type what it expects at one place, by deserializing it up to that place and no further.

use std::{any::type_name, cell::RefCell};

use arrow_schema::DataType;
use ratified_runtime::spi::is_decimal;
use serde::{
    Deserializer,
    de::{
        DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, IntoDeserializer, VariantAccess, Visitor,
        value::{Error, MapDeserializer, SeqDeserializer},
    },
    forward_to_deserialize_any,
};

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Request {
    Primitive(DataType),
    /// Whether the type accepts the probe's text.
    Text(bool),
    Decimal,
    Option,
    List,
    Map,
    Tuple(usize),
    Struct(&'static [&'static str]),
    Enum(&'static [&'static str]),
    /// The content of an enum variant that has none.
    Nothing,
    /// Anything else, with the name of what was requested.
    Unsupported(&'static str),
}

/// The way from a value to one of its children.
#[derive(Debug, Clone)]
pub(super) enum Step {
    Some,
    Field(&'static str),
    Variant(&'static str),
    /// The element after these.
    Element(Vec<Sample>),
    Key,
    /// The value of this key.
    Value(Sample),
}

/// A value that its type accepts.
#[derive(Debug, Clone)]
pub(super) enum Sample {
    Null,
    Primitive(DataType),
    Text(&'static str),
    Sequence(Vec<Sample>),
    Map(Vec<(&'static str, Sample)>),
}

/// `None` if the type fails before it reaches the end of the path.
pub(super) fn request<T: DeserializeOwned>(path: &[Step], text: &'static str) -> Option<Request> {
    let found = RefCell::new(None);
    // The probe always fails, after recording the request.
    let _ = T::deserialize(Probe::Along(Route { path, text, found: &found }));
    found.into_inner()
}

#[derive(Clone, Copy)]
struct Route<'a> {
    path: &'a [Step],
    text: &'static str,
    found: &'a RefCell<Option<Request>>,
}

impl Route<'_> {
    fn report<T>(self, request: Request) -> Result<T, Error> {
        self.found.replace(Some(request));
        Err(Error::custom("the probe has ended"))
    }
}

#[derive(Clone, Copy)]
enum Probe<'a> {
    Along(Route<'a>),
    /// A value that precedes the place in question.
    Beside(&'a Sample),
}

impl<'de> Probe<'_> {
    /// Reports the request at the end of the path, and otherwise takes the next step.
    fn respond<V: Visitor<'de>>(self, request: Request, visitor: V) -> Result<V::Value, Error> {
        let route = match self {
            Self::Along(route) => route,
            Self::Beside(sample) => return visit_sample(sample, &request, visitor),
        };
        let Some((step, path)) = route.path.split_first() else {
            return route.report(match request {
                _ if is_decimal::<V>() && !matches!(request, Request::Option) => Request::Decimal,
                Request::Text(_) => Request::Text(visitor.visit_borrowed_str::<Error>(route.text).is_ok()),
                other => other,
            });
        };
        let route = Route { path, ..route };
        let next = Self::Along(route);
        match step {
            Step::Some => visitor.visit_some(next),
            Step::Field(name) => visitor.visit_map(MapDeserializer::new([(*name, next)].into_iter())),
            Step::Variant(name) => visitor.visit_enum(Variant(name, route)),
            Step::Element(before) => {
                visitor.visit_seq(SeqDeserializer::new(before.iter().map(Probe::Beside).chain([next])))
            }
            Step::Key => visitor.visit_map(MapDeserializer::new([(next, ())].into_iter())),
            Step::Value(key) => visitor.visit_map(MapDeserializer::new([(Probe::Beside(key), next)].into_iter())),
        }
    }
}

fn visit_sample<'de, V: Visitor<'de>>(sample: &Sample, request: &Request, visitor: V) -> Result<V::Value, Error> {
    match sample {
        Sample::Null => visitor.visit_none(),
        Sample::Text(name) if matches!(request, Request::Enum(_)) => visitor.visit_enum(name.into_deserializer()),
        Sample::Text(text) => visitor.visit_borrowed_str(text),
        Sample::Primitive(DataType::Boolean) => visitor.visit_bool(false),
        Sample::Primitive(DataType::Utf8) => visitor.visit_char('a'),
        Sample::Primitive(DataType::Binary) => visitor.visit_borrowed_bytes(&[]),
        Sample::Primitive(kind) if kind.is_floating() => visitor.visit_f32(1.0),
        Sample::Primitive(_) => visitor.visit_u64(1),
        Sample::Sequence(items) => visitor.visit_seq(SeqDeserializer::new(items.iter().map(Probe::Beside))),
        Sample::Map(fields) => {
            visitor.visit_map(MapDeserializer::new(fields.iter().map(|(name, value)| (*name, Probe::Beside(value)))))
        }
    }
}

impl IntoDeserializer<'_> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! requests {
    ($($method:ident($($argument:tt: $kind:ty),*) => $request:expr;)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $kind,)* visitor: V) -> Result<V::Value, Error> {
            self.respond($request, visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    forward_to_deserialize_any! { i128 u128 unit unit_struct identifier ignored_any }

    requests! {
        deserialize_bool() => Request::Primitive(DataType::Boolean);
        deserialize_i8() => Request::Primitive(DataType::Int8);
        deserialize_i16() => Request::Primitive(DataType::Int16);
        deserialize_i32() => Request::Primitive(DataType::Int32);
        deserialize_i64() => Request::Primitive(DataType::Int64);
        deserialize_u8() => Request::Primitive(DataType::UInt8);
        deserialize_u16() => Request::Primitive(DataType::UInt16);
        deserialize_u32() => Request::Primitive(DataType::UInt32);
        deserialize_u64() => Request::Primitive(DataType::UInt64);
        deserialize_f32() => Request::Primitive(DataType::Float32);
        deserialize_f64() => Request::Primitive(DataType::Float64);
        deserialize_char() => Request::Primitive(DataType::Utf8);
        deserialize_bytes() => Request::Primitive(DataType::Binary);
        deserialize_byte_buf() => Request::Primitive(DataType::Binary);
        deserialize_str() => Request::Text(false);
        deserialize_string() => Request::Text(false);
        deserialize_option() => Request::Option;
        deserialize_seq() => Request::List;
        deserialize_map() => Request::Map;
        deserialize_tuple(length: usize) => Request::Tuple(length);
        deserialize_tuple_struct(_: &'static str, length: usize) => Request::Tuple(length);
        deserialize_struct(_: &'static str, fields: &'static [&'static str]) => Request::Struct(fields);
        deserialize_enum(_: &'static str, variants: &'static [&'static str]) => Request::Enum(variants);
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.respond(Request::Unsupported(type_name::<V::Value>()), visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }
}

struct Variant<'a>(&'static str, Route<'a>);

const WITH_DATA: Request = Request::Unsupported("an enum with data");

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(IntoDeserializer::<Error>::into_deserializer(self.0))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.1.report(Request::Nothing)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, _: S) -> Result<S::Value, Error> {
        self.1.report(WITH_DATA)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, _: V) -> Result<V::Value, Error> {
        self.1.report(WITH_DATA)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], _: V) -> Result<V::Value, Error> {
        self.1.report(WITH_DATA)
    }
}
