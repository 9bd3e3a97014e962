//! Reads a value from the bytes of a stored position.

use std::{collections::BTreeMap, marker::PhantomData};

use serde::{
    de::{
        self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, IgnoredAny, MapAccess,
        SeqAccess, VariantAccess, Visitor, value::BorrowedStrDeserializer,
    },
    forward_to_deserialize_any,
};

use super::tag::{self, CodecError};
use crate::value::{HAS_ARBITRARY_PRECISION, JsonNumber, NUMBER_TOKEN};

const MAX_DEPTH: u32 = 100;

pub(super) fn whole<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    Reader::new(bytes).finish(PhantomData)
}

/// For comparisons: a number has the same form with and without serde_json's `arbitrary_precision`.
pub(super) fn whole_with<'de, S: DeserializeSeed<'de>>(bytes: &'de [u8], seed: S) -> Result<S::Value, CodecError> {
    Reader { is_compared: true, ..Reader::new(bytes) }.finish(seed)
}

/// Like [`whole`], but fails if a struct both ignores a stored field and expects one that is not stored.
pub(super) fn whole_without_renames<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    Reader { rejects_renames: true, ..Reader::new(bytes) }.finish(PhantomData)
}

fn error(what: impl Into<String>) -> CodecError {
    CodecError(what.into())
}

struct Reader<'de> {
    bytes: &'de [u8],
    depth: u32,
    rejects_renames: bool,
    /// Set by `whole_with`: the value is only compared, so a number may keep digits that no primitive type holds.
    is_compared: bool,
}

impl<'de> Reader<'de> {
    const fn new(bytes: &'de [u8]) -> Self {
        Self { bytes, depth: 0, rejects_renames: false, is_compared: false }
    }

    /// Takes the rest of a map that is a number stored under `arbitrary_precision`, if serde_json cannot read it.
    fn json_number(&mut self) -> Result<Option<JsonNumber>, CodecError> {
        let key = self.bytes.strip_prefix(&[tag::TEXT, NUMBER_TOKEN.len() as u8]);
        let value = key.and_then(|key| key.strip_prefix(NUMBER_TOKEN.as_bytes())?.strip_prefix(&[tag::TEXT]));
        let Some(value) = value.filter(|_| self.is_compared || !HAS_ARBITRARY_PRECISION) else { return Ok(None) };
        self.bytes = value;
        match self.elements(|elements| elements.reader.text().map(JsonNumber::parse))? {
            JsonNumber::Long(digits) if !self.is_compared => Err(error(format!(
                "the number {digits:.100} needs serde_json's feature arbitrary_precision; enable it again"
            ))),
            number => Ok(Some(number)),
        }
    }

    fn finish<S: DeserializeSeed<'de>>(mut self, seed: S) -> Result<S::Value, CodecError> {
        let value = seed.deserialize(&mut self)?;
        if self.bytes.is_empty() { Ok(value) } else { Err(error("more bytes follow")) }
    }

    fn reject_renamed_field(&self, fields: &[&str]) -> Result<(), CodecError> {
        if !self.rejects_renames {
            return Ok(());
        }
        // A copy of the reader lists the keys. If that fails, the ordinary read that follows handles the value.
        let keys_only = PhantomData::<BTreeMap<&str, IgnoredAny>>;
        let Ok(stored) = keys_only.deserialize(&mut Self { ..*self }) else { return Ok(()) };
        let unknown = stored.keys().find(|key| !fields.contains(key));
        match unknown.zip(fields.iter().find(|field| !stored.contains_key(*field))) {
            Some((unknown, missing)) => Err(error(format!("it has the field {unknown:?}, but no field {missing:?}"))),
            None => Ok(()),
        }
    }

    fn peek(&self) -> Result<u8, CodecError> {
        self.bytes.first().copied().ok_or_else(|| error("it is truncated"))
    }

    fn byte(&mut self) -> Result<u8, CodecError> {
        let byte = self.peek()?;
        self.bytes = self.bytes.get(1..).unwrap_or_default();
        Ok(byte)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], CodecError> {
        let (array, rest) = self.bytes.split_first_chunk().ok_or_else(|| error("it is truncated"))?;
        self.bytes = rest;
        Ok(*array)
    }

    fn varint(&mut self) -> Result<u64, CodecError> {
        let mut number = 0_u64;
        let mut shift = 0_u32;
        loop {
            let byte = self.byte()?;
            let part = u64::from(byte & 0x7f);
            // Each number has one encoding: reject bits that overflow, and a redundant final zero byte.
            if shift > 63 || (part << shift) >> shift != part || (byte == 0 && shift > 0) {
                return Err(error("a number is out of range"));
            }
            number |= part << shift;
            shift += 7;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
    }

    fn length_prefixed(&mut self) -> Result<&'de [u8], CodecError> {
        let length = usize::try_from(self.varint()?).unwrap_or(usize::MAX);
        let (bytes, rest) = self.bytes.split_at_checked(length).ok_or_else(|| error("it is truncated"))?;
        self.bytes = rest;
        Ok(bytes)
    }

    fn text(&mut self) -> Result<&'de str, CodecError> {
        std::str::from_utf8(self.length_prefixed()?).map_err(CodecError::custom)
    }

    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, CodecError>) -> Result<T, CodecError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(error(format!("values are nested more than {MAX_DEPTH} deep")));
        }
        let value = read(self)?;
        self.depth -= 1;
        Ok(value)
    }

    /// Reads the elements of a sequence or map. The visitor must consume all of them.
    fn elements<T>(
        &mut self,
        read: impl FnOnce(&mut Elements<'_, 'de>) -> Result<T, CodecError>,
    ) -> Result<T, CodecError> {
        self.nested(|reader| {
            let value = read(&mut Elements { reader })?;
            if reader.byte()? == tag::END { Ok(value) } else { Err(error("too many elements")) }
        })
    }
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = CodecError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        match self.byte()? {
            tag::UNIT => visitor.visit_unit(),
            tag::FALSE => visitor.visit_bool(false),
            tag::TRUE => visitor.visit_bool(true),
            tag::UNSIGNED => visitor.visit_u64(self.varint()?),
            tag::SIGNED => {
                let number = self.varint()?;
                visitor.visit_i64((number >> 1).cast_signed() ^ -(number & 1).cast_signed())
            }
            tag::U128 => visitor.visit_u128(u128::from_le_bytes(self.array()?)),
            tag::I128 => visitor.visit_i128(i128::from_le_bytes(self.array()?)),
            tag::F32 => visitor.visit_f32(f32::from_le_bytes(self.array()?)),
            tag::F64 => visitor.visit_f64(f64::from_le_bytes(self.array()?)),
            tag::CHAR => {
                let char = u32::try_from(self.varint()?).ok().and_then(char::from_u32);
                visitor.visit_char(char.ok_or_else(|| error("invalid character"))?)
            }
            tag::TEXT => visitor.visit_borrowed_str(self.text()?),
            tag::BYTES => visitor.visit_borrowed_bytes(self.length_prefixed()?),
            tag::NONE => visitor.visit_none(),
            tag::SOME => self.nested(|reader| visitor.visit_some(reader)),
            tag::SEQUENCE => self.elements(|elements| visitor.visit_seq(elements)),
            tag::MAP => match self.json_number()? {
                Some(number) => number.visit(visitor),
                None => self.elements(|elements| visitor.visit_map(elements)),
            },
            other => Err(error(format!("tag {other} is unknown"))),
        }
    }

    /// A value that was stored before its field became optional is read as `Some`.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, CodecError> {
        match self.peek()? {
            tag::NONE | tag::SOME => self.deserialize_any(visitor),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, CodecError> {
        self.nested(|reader| visitor.visit_newtype_struct(reader))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, CodecError> {
        match self.byte()? {
            tag::TEXT => visitor.visit_enum(BorrowedStrDeserializer::new(self.text()?)),
            tag::MAP => self.elements(|Elements { reader }| visitor.visit_enum(Variant { reader })),
            other => Err(error(format!("tag {other} is not an enum"))),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, CodecError> {
        self.reject_renamed_field(fields)?;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map identifier ignored_any
    }
}

struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
}

impl<'de> Elements<'_, 'de> {
    fn next<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, CodecError> {
        if self.reader.peek()? == tag::END { Ok(None) } else { seed.deserialize(&mut *self.reader).map(Some) }
    }
}

impl<'de> SeqAccess<'de> for &mut Elements<'_, 'de> {
    type Error = CodecError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, CodecError> {
        self.next(seed)
    }
}

impl<'de> MapAccess<'de> for &mut Elements<'_, 'de> {
    type Error = CodecError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, CodecError> {
        self.next(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, CodecError> {
        self.next(seed)?.ok_or_else(|| error("a key has no value"))
    }
}

struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = CodecError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), CodecError> {
        let name = seed.deserialize(&mut *self.reader)?;
        Ok((name, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = CodecError;

    fn unit_variant(self) -> Result<(), CodecError> {
        de::Deserialize::deserialize(self.reader)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, CodecError> {
        seed.deserialize(self.reader)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, CodecError> {
        self.reader.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, CodecError> {
        self.reader.deserialize_struct("", fields, visitor)
    }
}
