//! Writes a value as the bytes of a stored position.

use std::ops::Range;

use serde::{
    Serialize,
    ser::{
        SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple, SerializeTupleStruct,
        SerializeTupleVariant, Serializer,
    },
};

use super::tag::{self, CodecError};

type Written = Result<(), CodecError>;

const RUN_BYTES: usize = if cfg!(test) { 64 } else { 256 << 10 };

/// Appends a value. Returns its large lists, sets and maps as *runs*: ascending byte ranges of whole elements, which
/// `pieces.rs` deserializes one at a time.
pub(super) fn append(out: &mut Vec<u8>, value: &impl Serialize) -> Result<Vec<Range<usize>>, CodecError> {
    let mut runs = Vec::new();
    value.serialize(Writer { out, runs: &mut runs })?;
    Ok(runs)
}

struct Writer<'a> {
    out: &'a mut Vec<u8>,
    runs: &'a mut Vec<Range<usize>>,
}

impl<'a> Writer<'a> {
    #[inline]
    fn tagged(self, tag: u8, bytes: &[u8]) -> Written {
        self.out.push(tag);
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    #[inline]
    fn varint(&mut self, tag: u8, mut number: u64) {
        self.out.push(tag);
        while number > 0x7f {
            self.out.push(number.to_le_bytes()[0] | 0x80);
            number >>= 7;
        }
        self.out.push(number.to_le_bytes()[0]);
    }

    #[inline]
    fn length_prefixed(mut self, tag: u8, bytes: &[u8]) -> Written {
        self.varint(tag, bytes.len() as u64);
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    /// Begins a sequence or map; within the map of an enum's variant if it is one.
    fn begin(self, variant: Option<&'static str>, tag: u8) -> Result<Elements<'a>, CodecError> {
        if let Some(variant) = variant {
            self.out.push(tag::MAP);
            append(self.out, &variant)?;
        }
        self.out.push(tag);
        let ends: &[u8] = if variant.is_some() { &[tag::END, tag::END] } else { &[tag::END] };
        Ok(Elements { out: self.out, runs: self.runs, ends, run_start: None, has_runs: false })
    }

    /// Begins a sequence or map whose length is not part of its type.
    fn begin_collection(self, tag: u8) -> Result<Elements<'a>, CodecError> {
        let elements = self.begin(None, tag)?;
        Ok(Elements { run_start: Some(elements.out.len()), ..elements })
    }
}

macro_rules! widen {
    ($wide:ident: $($method:ident($kind:ty)),*) => {
        $(fn $method(self, value: $kind) -> Written { self.$wide(value.into()) })*
    };
}

impl<'a> Serializer for Writer<'a> {
    type Ok = ();
    type Error = CodecError;
    type SerializeSeq = Elements<'a>;
    type SerializeTuple = Elements<'a>;
    type SerializeTupleStruct = Elements<'a>;
    type SerializeTupleVariant = Elements<'a>;
    type SerializeMap = Elements<'a>;
    type SerializeStruct = Elements<'a>;
    type SerializeStructVariant = Elements<'a>;

    fn serialize_bool(self, value: bool) -> Written {
        self.tagged(if value { tag::TRUE } else { tag::FALSE }, &[])
    }

    widen!(serialize_i64: serialize_i8(i8), serialize_i16(i16), serialize_i32(i32));

    fn serialize_i64(mut self, value: i64) -> Written {
        self.varint(tag::SIGNED, ((value << 1) ^ (value >> 63)).cast_unsigned());
        Ok(())
    }

    fn serialize_i128(self, value: i128) -> Written {
        self.tagged(tag::I128, &value.to_le_bytes())
    }

    widen!(serialize_u64: serialize_u8(u8), serialize_u16(u16), serialize_u32(u32));

    fn serialize_u64(mut self, value: u64) -> Written {
        self.varint(tag::UNSIGNED, value);
        Ok(())
    }

    fn serialize_u128(self, value: u128) -> Written {
        self.tagged(tag::U128, &value.to_le_bytes())
    }

    fn serialize_f32(self, value: f32) -> Written {
        self.tagged(tag::F32, &value.to_le_bytes())
    }

    fn serialize_f64(self, value: f64) -> Written {
        self.tagged(tag::F64, &value.to_le_bytes())
    }

    fn serialize_char(mut self, value: char) -> Written {
        self.varint(tag::CHAR, u32::from(value).into());
        Ok(())
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Written {
        self.length_prefixed(tag::TEXT, value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Written {
        self.length_prefixed(tag::BYTES, value)
    }

    fn serialize_none(self) -> Written {
        self.tagged(tag::NONE, &[])
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        self.out.push(tag::SOME);
        value.serialize(self)
    }

    fn serialize_unit(self) -> Written {
        self.tagged(tag::UNIT, &[])
    }

    fn serialize_unit_struct(self, _: &'static str) -> Written {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Written {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Written {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Written {
        let mut map = self.begin(None, tag::MAP)?;
        map.add(variant)?;
        map.add(value)?;
        map.finish()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Elements<'a>, CodecError> {
        self.begin_collection(tag::SEQUENCE)
    }

    fn serialize_tuple(self, _: usize) -> Result<Elements<'a>, CodecError> {
        self.begin(None, tag::SEQUENCE)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Elements<'a>, CodecError> {
        self.begin(None, tag::SEQUENCE)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Elements<'a>, CodecError> {
        self.begin(Some(variant), tag::SEQUENCE)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Elements<'a>, CodecError> {
        self.begin_collection(tag::MAP)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Elements<'a>, CodecError> {
        self.begin(None, tag::MAP)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Elements<'a>, CodecError> {
        self.begin(Some(variant), tag::MAP)
    }
}

struct Elements<'a> {
    out: &'a mut Vec<u8>,
    runs: &'a mut Vec<Range<usize>>,
    /// The closing tags. An enum's variant has two, because a map with its name surrounds it.
    ends: &'static [u8],
    /// `None` for a struct or a tuple.
    run_start: Option<usize>,
    has_runs: bool,
}

impl Elements<'_> {
    fn add<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        value.serialize(Writer { out: self.out, runs: self.runs })
    }

    /// Adds an element, or the value of an entry.
    fn add_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.add(value)?;
        self.end_run(RUN_BYTES);
        Ok(())
    }

    /// Ends the current run if it has this size. It replaces any runs inside its elements, so that runs never overlap.
    #[inline]
    fn end_run(&mut self, min_bytes: usize) {
        let end = self.out.len();
        let Some(start) = self.run_start.filter(|start| end - start >= min_bytes) else { return };
        self.runs.truncate(self.runs.partition_point(|run| run.start < start));
        self.runs.push(start..end);
        self.run_start = Some(end);
        self.has_runs = true;
    }

    fn finish(mut self) -> Written {
        // A collection that is divided into runs gets a last, shorter one, unless no elements remain.
        if self.has_runs {
            self.end_run(1);
        }
        self.out.extend_from_slice(self.ends);
        Ok(())
    }
}

macro_rules! sequence {
    ($($trait:ident :: $add:ident),*) => {$(
        impl $trait for Elements<'_> {
            type Ok = ();
            type Error = CodecError;

            fn $add<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
                self.add_element(value)
            }

            fn end(self) -> Written {
                self.finish()
            }
        }
    )*};
}

macro_rules! fields {
    ($($trait:ident),*) => {$(
        impl $trait for Elements<'_> {
            type Ok = ();
            type Error = CodecError;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Written {
                self.add(name)?;
                self.add(value)
            }

            fn end(self) -> Written {
                self.finish()
            }
        }
    )*};
}

sequence!(
    SerializeSeq::serialize_element,
    SerializeTuple::serialize_element,
    SerializeTupleStruct::serialize_field,
    SerializeTupleVariant::serialize_field
);
fields!(SerializeStruct, SerializeStructVariant);

impl SerializeMap for Elements<'_> {
    type Ok = ();
    type Error = CodecError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Written {
        self.add(key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Written {
        self.add_element(value)
    }

    fn end(self) -> Written {
        self.finish()
    }
}
