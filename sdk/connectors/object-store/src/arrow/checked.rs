//! Checks values on their way into `serde_arrow`, which would drop unknown fields, round floats and truncate decimals.

use std::{cell::Cell, fmt::Display};

use arrow_schema::{DataType, Field, Schema};
use ratified_runtime::{
    author::UnknownFields,
    spi::{JsonNumber, PlainDecimal, is_rounded_float},
};
use serde::{
    Serialize, Serializer,
    ser::{Error, Impossible},
};

use super::{
    COLUMN_DEFAULT, UNDECLARED_UNIT,
    exact::{fits_f32, fits_mantissa, fits_scale, fits_unit, plain_decimal},
    nested::Nested,
    temporal::Temporal,
};
use crate::shown::{excerpt, quoted};

pub(super) struct Conversion {
    /// Set just before an error that is the fault of the record's type or of the table. `BatchBuilder::push` then stops
    /// the job instead of rejecting one record.
    pub(super) is_mismatch: Cell<bool>,
    /// `None` for a file, where an unknown field is like any other difference from the schema.
    pub(super) unknown_fields: Option<UnknownFields>,
    pub(super) has_defaults: bool, // Some column of the schema has a default value.
}

impl Conversion {
    pub(super) fn new(schema: &Schema, unknown_fields: Option<UnknownFields>) -> Self {
        let has_defaults = schema.flattened_fields().iter().any(|field| field.metadata().contains_key(COLUMN_DEFAULT));
        Self { is_mismatch: Cell::new(false), unknown_fields, has_defaults }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Column<'a> {
    pub(super) field: &'a Field,
    pub(super) conversion: &'a Conversion,
    /// `false` inside a map, whose shape is part of the record's content. A mismatch there rejects only that record.
    is_typed: bool,
}

/// A value, or a serializer, for a column.
pub(super) struct Checked<'a, T> {
    inner: T,
    column: Column<'a>,
}

impl<'a> Column<'a> {
    pub(super) fn root(field: &'a Field, conversion: &'a Conversion) -> Self {
        Self { field, conversion, is_typed: true }
    }

    #[inline]
    pub(super) fn child(self, field: &'a Field) -> Self {
        Self { field, ..self }
    }

    pub(super) fn check<T>(self, inner: T) -> Checked<'a, T> {
        Checked { inner, column: self }
    }

    #[inline]
    pub(super) fn data_type(self) -> &'a DataType {
        self.field.data_type()
    }

    #[cold]
    pub(super) fn mismatch<E: Error>(self, why: impl Display) -> E {
        self.conversion.is_mismatch.set(self.conversion.is_mismatch.get() || self.is_typed);
        E::custom(format_args!("{why}; make the record and the schema agree"))
    }

    #[cold]
    pub(super) fn wrong_kind<T, E: Error>(self, found: &str) -> Result<T, E> {
        Err(match self.field.name().as_str() {
            // A `serde_json::Value` that is not an object is a bad record.
            "" => E::custom(format_args!("the record is {found}; use a struct or a map with named fields")),
            name => self.mismatch(format_args!(
                "column {} is {}, but the value is {found}",
                quoted(name),
                excerpt(self.data_type())
            )),
        })
    }

    #[cold]
    fn inexact<T, E: Error>(self, value: impl ToString) -> Result<T, E> {
        Err(self.invalid(value, "round the value or widen the column"))
    }

    #[cold]
    fn invalid<E: Error>(self, value: impl ToString, remedy: &str) -> E {
        let name = quoted(self.field.name());
        let value = quoted(&value.to_string());
        E::custom(format_args!("column {name} is {} and cannot hold {value}; {remedy}", self.data_type()))
    }
}

impl<T: Serialize + ?Sized> Serialize for Checked<'_, &T> {
    #[inline]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let serializer = self.column.check(serializer);
        // This detects a `serde_json::Number` under `arbitrary_precision`, and serializes it as a plain number.
        match JsonNumber::of(self.inner) {
            Some(number) => number.serialize(serializer),
            None => self.inner.serialize(serializer),
        }
    }
}

macro_rules! integers {
    ($($method:ident($kind:ty)),*) => {$(
        #[inline]
        fn $method(self, value: $kind) -> Result<S::Ok, S::Error> {
            if self.column.data_type().is_integer() {
                return self.inner.$method(value);
            }
            self.serialize_i128(value.into())
        }
    )*};
}

impl<'a, S: Serializer> Serializer for Checked<'a, S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeSeq = Nested<'a, S::SerializeSeq>;
    type SerializeTuple = Self::SerializeSeq;
    type SerializeTupleStruct = Self::SerializeSeq;
    type SerializeMap = Nested<'a, S::SerializeMap>;
    type SerializeStruct = Nested<'a, S::SerializeStruct>;
    type SerializeTupleVariant = Impossible<S::Ok, S::Error>;
    type SerializeStructVariant = Impossible<S::Ok, S::Error>;

    integers! {
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64)
    }

    fn serialize_i128(self, value: i128) -> Result<S::Ok, S::Error> {
        if let Some(temporal) = Temporal::of(self.column.data_type()) {
            let units = temporal.count(value).map_err(|remedy| self.column.invalid::<S::Error>(value, &remedy))?;
            // If the user has declared no unit, a time near 1970 shows that the integer probably counts a larger one.
            if temporal.is_near_1970(units)
                && let Some(remedy) = self.column.field.metadata().get(UNDECLARED_UNIT)
            {
                return Err(self.column.invalid(value, remedy));
            }
            return self.inner.serialize_i64(units);
        }
        match (self.column.data_type(), i64::try_from(value), u64::try_from(value)) {
            (DataType::Decimal128(..), ..) => self.serialize_str(&value.to_string()),
            (DataType::Float32, ..) if fits_mantissa(value, f32::MANTISSA_DIGITS) => {
                self.inner.serialize_f32(value as f32)
            }
            (DataType::Float64, ..) if fits_mantissa(value, f64::MANTISSA_DIGITS) => {
                self.inner.serialize_f64(value as f64)
            }
            (DataType::UInt64, _, Ok(value)) => self.inner.serialize_u64(value),
            (kind, Ok(value), _) if kind.is_integer() || kind.is_temporal() => self.inner.serialize_i64(value),
            (kind, ..) if kind.is_numeric() || kind.is_temporal() => self.column.inexact(value),
            _ => self.column.wrong_kind("an integer"),
        }
    }

    fn serialize_u128(self, value: u128) -> Result<S::Ok, S::Error> {
        match i128::try_from(value) {
            Ok(value) => self.serialize_i128(value),
            Err(_) => self.column.inexact(value),
        }
    }

    fn serialize_bool(self, value: bool) -> Result<S::Ok, S::Error> {
        match self.column.data_type() {
            DataType::Boolean => self.inner.serialize_bool(value),
            _ => self.column.wrong_kind("a boolean"),
        }
    }

    fn serialize_f32(self, value: f32) -> Result<S::Ok, S::Error> {
        match self.column.data_type() {
            DataType::Decimal128(..) => self.serialize_str(&value.to_string()),
            _ => self.serialize_f64(value.into()),
        }
    }

    fn serialize_f64(self, value: f64) -> Result<S::Ok, S::Error> {
        match self.column.data_type() {
            DataType::Float64 => self.inner.serialize_f64(value),
            DataType::Float32 if fits_f32(value) => self.inner.serialize_f64(value),
            DataType::Float32 => self.column.inexact(value),
            DataType::Decimal128(..) if is_rounded_float(value) => {
                Err(self.column.invalid(value, "this float has lost digits, so use a decimal type or a string"))
            }
            DataType::Decimal128(..) => self.serialize_str(&value.to_string()),
            _ => self.column.wrong_kind("a float"),
        }
    }

    fn serialize_char(self, value: char) -> Result<S::Ok, S::Error> {
        match self.column.data_type() {
            DataType::UInt32 => self.inner.serialize_char(value),
            _ => self.serialize_str(value.encode_utf8(&mut [0; 4])),
        }
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Result<S::Ok, S::Error> {
        use DataType::*;

        let fits = match self.column.data_type() {
            Utf8 | LargeUtf8 | Utf8View | Dictionary(..) => true,
            Decimal128(_, scale)
                if PlainDecimal::parse(value.as_bytes())
                    .is_some_and(|plain| i64::from(plain.scale) <= i64::from(*scale)) =>
            {
                true
            }
            Decimal128(_, scale) => {
                return match plain_decimal(value) {
                    Some(plain) if fits_scale(&plain, *scale) => self.inner.serialize_str(&plain),
                    Some(_) => self.column.inexact(value),
                    None => Err(self.column.invalid(value, "use a number such as -1234.5")),
                };
            }
            Duration(unit) => fits_unit(value, *unit),
            FixedSizeBinary(16) => {
                let uuid =
                    uuid::Uuid::try_parse(value).map_err(|_| self.column.invalid::<S::Error>(value, "use a UUID"))?;
                return self.inner.serialize_bytes(uuid.as_bytes());
            }
            kind if is_binary(kind) => true,
            kind => {
                let Some(temporal) = Temporal::of(kind) else { return self.column.wrong_kind("a string") };
                let units = temporal.parse(value).map_err(|remedy| self.column.invalid::<S::Error>(value, &remedy))?;
                return self.inner.serialize_i64(units);
            }
        };
        if fits { self.inner.serialize_str(value) } else { self.column.inexact(value) }
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<S::Ok, S::Error> {
        if is_binary(self.column.data_type()) { self.inner.serialize_bytes(value) } else { self.collect_seq(value) }
    }

    fn serialize_none(self) -> Result<S::Ok, S::Error> {
        if self.column.field.is_nullable() {
            return self.inner.serialize_none();
        }
        let name = quoted(self.column.field.name());
        Err(Error::custom(format_args!("column {name} cannot be null; provide a value, or make it nullable")))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<S::Ok, S::Error> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<S::Ok, S::Error> {
        self.serialize_none()
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<S::Ok, S::Error> {
        self.serialize_none()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<S::Ok, S::Error> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<S::Ok, S::Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        _: &str,
        _: &T,
    ) -> Result<S::Ok, S::Error> {
        self.column.wrong_kind("an enum with data")
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        _: &str,
        _: usize,
    ) -> Result<Self::SerializeTupleVariant, S::Error> {
        self.column.wrong_kind("an enum with data")
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        _: &str,
        _: usize,
    ) -> Result<Self::SerializeStructVariant, S::Error> {
        self.column.wrong_kind("an enum with data")
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Self::SerializeSeq, S::Error> {
        let children = match self.column.data_type() {
            DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
                std::slice::from_ref(item)
            }
            kind if is_binary(kind) => &[],
            _ => return self.column.wrong_kind("a list"),
        };
        Ok(Nested::new(self.inner.serialize_seq(length)?, self.column, children))
    }

    fn serialize_tuple(self, length: usize) -> Result<Self::SerializeSeq, S::Error> {
        match self.column.data_type() {
            DataType::Struct(fields) if fields.len() == length => {
                Ok(Nested::new(self.inner.serialize_seq(Some(length))?, self.column, fields))
            }
            DataType::Struct(_) => Err(self.column.mismatch("a tuple needs one element per column")),
            _ => self.serialize_seq(Some(length)),
        }
    }

    fn serialize_tuple_struct(self, _: &'static str, length: usize) -> Result<Self::SerializeSeq, S::Error> {
        self.serialize_tuple(length)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self::SerializeMap, S::Error> {
        let entry = if let DataType::Map(entry, _) = self.column.data_type() { entry } else { self.column.field };
        let DataType::Struct(children) = entry.data_type() else { return self.column.wrong_kind("a map") };
        // A struct with a flattened field serializes as a map of unknown length.
        let column = Column { is_typed: self.column.is_typed && length.is_none(), ..self.column };
        Ok(Nested::new(self.inner.serialize_map(length)?, column, children))
    }

    #[inline]
    fn serialize_struct(self, name: &'static str, length: usize) -> Result<Self::SerializeStruct, S::Error> {
        let DataType::Struct(children) = self.column.data_type() else { return self.column.wrong_kind("a struct") };
        Ok(Nested::new(self.inner.serialize_struct(name, length)?, self.column, children))
    }
}

fn is_binary(kind: &DataType) -> bool {
    matches!(kind, DataType::Binary | DataType::LargeBinary | DataType::BinaryView | DataType::FixedSizeBinary(_))
}
