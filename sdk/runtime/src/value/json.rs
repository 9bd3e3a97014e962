//! Deserializes JSON without rounding numbers.
//!
//! `serde_json` does the parsing. This module hands it one value at a time, and so sees the text of each number.
//! With the feature `arbitrary_precision`, a `Value` or a `Number` keeps all digits, which `keeps_digits` detects.

use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, EnumAccess, Error as _, Expected, IgnoredAny, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};
use serde_json::{Error, value::RawValue};

use super::{
    HAS_ARBITRARY_PRECISION, LongNumbers, is_decimal,
    json_number::keeps_digits,
    number::{Digits, is_float},
    parse_float,
    scan::{LONG_RUN, any_long_word},
    visit_text, with_long_numbers,
};

/// The limit of `serde_json`.
const MAX_DEPTH: u8 = 128;

/// Like `serde_json::from_str`, except that no number is changed. A decimal type gets all digits, and a float field
/// gets the nearest float.
///
/// An `f64` keeps every number with up to 15 digits, and every float as programs print it. Surplus digits count as
/// printing noise if they are at least nine places after the point, so 0.10000000000000001 is read as 0.1.
///
/// serde hides the field types of flattened structs and of tagged or untagged enums. In those, a number that an `f64`
/// would change is passed as text if the field accepts text, and as a float otherwise. A flattened `serde_json::Value`
/// therefore gets a string.
///
/// # Errors
/// The text is not a `T`, or has a number that its target cannot hold, such as 12345678901234567.89 in a
/// `serde_json::Value`.
#[inline]
pub fn from_json<'de, T: Deserialize<'de>>(text: &'de str) -> Result<T, Error> {
    if !HAS_ARBITRARY_PRECISION && !any_long_word(text, may_be_rounded) {
        return serde_json::from_str(text);
    }
    // `Json` relies on valid JSON, so the syntax is checked first.
    serde_json::from_str::<IgnoredAny>(text)?;
    with_long_numbers(|numbers| T::deserialize(Json::new(text, numbers)))
}

/// Reads back what `serde_json` has written.
pub(crate) fn from_own_json<'de, T: Deserialize<'de>>(json: &'de [u8]) -> Result<T, Error> {
    match str::from_utf8(json) {
        Ok(text) if HAS_ARBITRARY_PRECISION => from_json(text),
        _ => serde_json::from_slice(json),
    }
}

/// Whether a word is a number that an `f64`, an `f32` or `rust_decimal` could change. Others take the fast path.
fn may_be_rounded(word: &str) -> bool {
    if (word.len() < LONG_RUN && !word.contains(['e', 'E'])) || is_integer(word) || word.parse::<f64>().is_err() {
        return false;
    }
    let digits = Digits::of(word);
    word.parse().is_ok_and(|float| Digits::of_float(float).iter().any(|shortest| *shortest != digits))
        || parse_float::<f32>(word).is_err()
        || digits.is_some_and(|digits| !digits.fits_rust_decimal())
}

fn is_integer(text: &str) -> bool {
    text.parse::<u64>().is_ok() || text.parse::<i64>().is_ok()
}

/// The deserializer behind [`from_json`], for a JSON value inside a record of another format.
#[derive(Debug, Clone, Copy)]
pub struct Json<'de, 'n> {
    text: &'de str,
    numbers: &'n LongNumbers, // Chooses text or float for each long number whose target type is hidden.
    depth: u8,
}

impl<'de, 'n> Json<'de, 'n> {
    /// Takes one valid JSON value.
    pub fn new(text: &'de str, numbers: &'n LongNumbers) -> Self {
        Self { text: text.trim_ascii(), numbers, depth: 0 }
    }

    fn parser(self) -> serde_json::Deserializer<serde_json::de::StrRead<'de>> {
        serde_json::Deserializer::from_str(self.text)
    }

    fn is_number(self) -> bool {
        self.text.starts_with(|first: char| first == '-' || first.is_ascii_digit())
    }

    fn nested<T>(self, inner: T) -> Nested<'de, 'n, T> {
        Nested { inner, parent: self }
    }

    fn child<S: DeserializeSeed<'de>, E: serde::de::Error>(self, seed: S, raw: &'de RawValue) -> Result<S::Value, E> {
        if self.depth >= MAX_DEPTH {
            return Err(E::custom("recursion limit exceeded"));
        }
        let child = seed.deserialize(Self { text: raw.get(), depth: self.depth + 1, ..self });
        // Its line and column count from the start of the child.
        child.map_err(|error| {
            let text = error.to_string();
            E::custom(text.rsplit_once(" at line ").filter(|_| error.line() > 0).map_or(&*text, |(cause, _)| cause))
        })
    }

    fn visit_number<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if is_decimal::<V>() {
            return visit_text(visitor, self.text);
        }
        if (is_integer(self.text) && self.text != "-0") || keeps_digits::<V>() {
            return self.parser().deserialize_any(visitor);
        }
        // An `f64` keeps this number. Under `arbitrary_precision`, `deserialize_any` would pass it as a map.
        if is_float(self.text) {
            return self.parser().deserialize_f64(visitor);
        }
        // That is what the visitor of `serde_json::Value` expects.
        if (&visitor as &dyn Expected).to_string() == "any valid JSON value" {
            return Err(Error::custom(format_args!(
                "serde_json::Value would round the number {:.100}; read it into a decimal type, an f64 or a \
                 Box<RawValue>, or quote it",
                self.text
            )));
        }
        // The target's type is hidden, so `attempts.rs` tries the number as text and as a float.
        if self.numbers.next_is_text() { visitor.visit_str(self.text) } else { self.parser().deserialize_f64(visitor) }
    }
}

macro_rules! scalars {
    ($($method:ident($($argument:ident: $kind:ty),*)),*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $kind,)* visitor: V) -> Result<V::Value, Error> {
            self.parser().$method($($argument,)* visitor)
        }
    )*};
}

macro_rules! containers {
    ($($method:ident($($argument:ident: $kind:ty),*)),*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $kind,)* visitor: V) -> Result<V::Value, Error> {
            self.parser().$method($($argument,)* self.nested(visitor))
        }
    )*};
}

macro_rules! floats {
    ($($method:ident $visit:ident),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            if !self.is_number() || is_integer(self.text) {
                return self.parser().$method(visitor);
            }
            let invalid = |why| Error::custom(format_args!("{:.100}: {why}", self.text));
            visitor.$visit(parse_float(self.text).map_err(invalid)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Json<'de, '_> {
    type Error = Error;

    scalars! {
        deserialize_bool(), deserialize_char(), deserialize_bytes(), deserialize_byte_buf(), deserialize_identifier(),
        deserialize_i8(), deserialize_i16(), deserialize_i32(), deserialize_i64(), deserialize_i128(),
        deserialize_u8(), deserialize_u16(), deserialize_u32(), deserialize_u64(), deserialize_u128(),
        deserialize_unit(), deserialize_unit_struct(name: &'static str), deserialize_ignored_any()
    }

    containers! {
        deserialize_seq(), deserialize_map(), deserialize_tuple(length: usize),
        deserialize_tuple_struct(name: &'static str, length: usize),
        deserialize_struct(name: &'static str, fields: &'static [&'static str]),
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }

    floats! { deserialize_f32 visit_f32, deserialize_f64 visit_f64 }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.text.as_bytes() {
            [b'{' | b'[', ..] => self.parser().deserialize_any(self.nested(visitor)),
            [b'"', ..] => self.deserialize_str(visitor),
            _ if self.is_number() => self.visit_number(visitor),
            _ => self.parser().deserialize_any(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if is_decimal::<V>() && self.text.starts_with('"') {
            return visit_text(visitor, &serde_json::from_str::<String>(self.text)?);
        }
        self.parser().deserialize_str(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.text == "null" { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        // `RawValue` identifies itself by a name that no Rust type can have.
        if name.starts_with('$') {
            return self.parser().deserialize_newtype_struct(name, visitor);
        }
        visitor.visit_newtype_struct(self)
    }
}

/// A visitor or an accessor whose children are deserialized as [`Json`].
struct Nested<'de, 'n, T> {
    inner: T,
    parent: Json<'de, 'n>,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Nested<'de, '_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(self.parent.nested(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(self.parent.nested(entries))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        self.inner.visit_enum(self.parent.nested(variant))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Nested<'de, '_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_element()?.map(|raw| self.parent.child(seed, raw)).transpose()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Nested<'de, '_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.inner.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.parent.child(seed, self.inner.next_value()?)
    }
}

impl<'de, 'n, A: EnumAccess<'de>> EnumAccess<'de> for Nested<'de, 'n, A> {
    type Error = A::Error;
    type Variant = Nested<'de, 'n, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), A::Error> {
        self.inner.variant_seed(seed).map(|(name, variant)| (name, self.parent.nested(variant)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Nested<'de, '_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.inner.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.parent.child(seed, self.inner.newtype_variant()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, A::Error> {
        self.inner.tuple_variant(length, self.parent.nested(visitor))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, A::Error> {
        self.inner.struct_variant(fields, self.parent.nested(visitor))
    }
}
