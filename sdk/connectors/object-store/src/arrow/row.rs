//! The values of Arrow arrays as serde values, for sinks and dead letters that take rows.

use std::fmt::Debug;

use arrow_array::{
    Array, RecordBatch,
    cast::AsArray as _,
    downcast_dictionary_array,
    types::{
        Date32Type, Decimal128Type, Float16Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
        IntervalMonthDayNano, IntervalMonthDayNanoType, TimestampMicrosecondType, TimestampMillisecondType,
        TimestampNanosecondType, TimestampSecondType, UInt8Type, UInt16Type, UInt32Type, UInt64Type,
    },
};
use arrow_cast::display::{ArrayFormatter, FormatOptions};
use arrow_schema::{DataType, IntervalUnit, TimeUnit};
use chrono::Datelike;
use serde::{Serialize, Serializer, ser::Error};

use super::{cast::counts, exact::whole_float};

/// One value of an array. It serializes as the Rust type that the column would be derived from: dates, times, decimals
/// and UUIDs as text, lists as sequences, and structs and maps as maps.
#[derive(Debug, Clone, Copy)]
pub struct ArrowValue<'a> {
    array: &'a dyn Array,
    index: usize,
    has_uuids: bool,
    /// Writes a form that a dead letter can be read back from, where the usual one fails or is ambiguous.
    is_letter: bool,
    are_floats_whole: bool,
}

impl<'a> ArrowValue<'a> {
    /// With `has_uuids`, 16 fixed bytes are a UUID.
    #[inline]
    pub fn new(array: &'a dyn Array, index: usize, has_uuids: bool) -> Self {
        Self { array, index, has_uuids, is_letter: false, are_floats_whole: false }.resolved()
    }

    /// Serializes floats as integers, and fails for those that are none.
    #[must_use]
    pub const fn with_whole_floats(self, are_floats_whole: bool) -> Self {
        Self { are_floats_whole, ..self }
    }

    #[inline]
    fn resolved(self) -> Self {
        let array = self.array;
        downcast_dictionary_array!(
            array => array.key(self.index).map_or(self, |index| Self { array: array.values().as_ref(), index, ..self }),
            _ => self
        )
    }

    fn child(self, array: &'a dyn Array, index: usize) -> Self {
        Self { array, index, ..self }.resolved()
    }

    /// The value, if it is a string.
    #[inline]
    pub fn as_str(self) -> Option<&'a str> {
        match self.array.data_type() {
            _ if self.array.is_null(self.index) => None,
            DataType::Utf8 => Some(self.array.as_string::<i32>().value(self.index)),
            DataType::LargeUtf8 => Some(self.array.as_string::<i64>().value(self.index)),
            DataType::Utf8View => Some(self.array.as_string_view().value(self.index)),
            _ => None,
        }
    }

    fn list<S: Serializer>(self, items: &dyn Array, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq((0..items.len()).map(|index| self.child(items, index)))
    }

    fn float<S: Serializer>(self, value: impl Serialize + Into<f64> + Copy, serializer: S) -> Result<S::Ok, S::Error> {
        let wide = value.into();
        if self.are_floats_whole {
            let bits =
                if size_of_val(&value) == size_of::<f64>() { f64::MANTISSA_DIGITS } else { f32::MANTISSA_DIGITS };
            return serializer.serialize_i64(whole_float(wide, bits).map_err(Error::custom)?);
        }
        if self.is_letter && !wide.is_finite() { serializer.collect_str(&wide) } else { value.serialize(serializer) }
    }

    fn timestamp<S: Serializer>(self, unit: TimeUnit, suffix: &str, serializer: S) -> Result<S::Ok, S::Error> {
        let array = self.array;
        let index = self.index;
        let time = match unit {
            TimeUnit::Second => array.as_primitive::<TimestampSecondType>().value_as_datetime(index),
            TimeUnit::Millisecond => array.as_primitive::<TimestampMillisecondType>().value_as_datetime(index),
            TimeUnit::Microsecond => array.as_primitive::<TimestampMicrosecondType>().value_as_datetime(index),
            TimeUnit::Nanosecond => array.as_primitive::<TimestampNanosecondType>().value_as_datetime(index),
        };
        self.calendar(time, suffix, serializer)
    }

    fn calendar<S: Serializer>(
        self,
        time: Option<impl Datelike + Debug>,
        suffix: &str,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        use std::fmt::Write as _;

        let Some(time) = time.filter(|time| (1..=9999).contains(&time.year())) else {
            return self.count(S::Error::custom("the date is not in the years 1 to 9999"), serializer);
        };
        let mut text = String::with_capacity(32);
        write!(text, "{time:?}{suffix}").map_err(Error::custom)?;
        serializer.serialize_str(&text)
    }

    /// For a time without a text form: a dead letter gets its number of units, and any other use gets `error`.
    fn count<S: Serializer>(self, error: S::Error, serializer: S) -> Result<S::Ok, S::Error> {
        let counts = self.is_letter.then(|| counts(&self.array.slice(self.index, 1)).ok()).flatten();
        counts.ok_or(error)?.value(0).serialize(serializer)
    }

    fn map<S: Serializer>(self, serializer: S) -> Result<S::Ok, S::Error> {
        let entries = self.array.as_map().value(self.index);
        let part = |column, entry| self.child(entries.column(column).as_ref(), entry);
        let pairs = (0..entries.len()).map(|entry| (part(0, entry), part(1, entry)));
        let key = entries.column(0).data_type();
        let is_name = key.is_string() || key.is_integer();
        if self.is_letter && !is_name { serializer.collect_seq(pairs) } else { serializer.collect_map(pairs) }
    }

    fn displayed<S: Serializer>(self, serializer: S) -> Result<S::Ok, S::Error> {
        let formatter = ArrayFormatter::try_new(self.array, &FormatOptions::new().with_display_error(false));
        let text = formatter.and_then(|formatter| formatter.value(self.index).try_to_string());
        match text {
            Ok(text) => serializer.serialize_str(&text),
            Err(error) => self.count(Error::custom(error), serializer),
        }
    }
}

/// Arrow's own formatter cuts a value that exceeds its column's precision.
fn decimal(units: i128, scale: i8) -> String {
    let mut buffer = itoa::Buffer::new();
    let places = usize::from(scale.unsigned_abs());
    let digits = buffer.format(units.unsigned_abs());
    let mut text = String::with_capacity(42);
    text.extend((units < 0).then_some('-'));
    if scale > 0 {
        text.extend(std::iter::repeat_n('0', (places + 1).saturating_sub(digits.len())));
        text.push_str(digits);
        text.insert(text.len() - places, '.');
    } else {
        text.push_str(digits);
        text.extend(std::iter::repeat_n('0', places));
    }
    text
}

/// In words that both PostgreSQL and Arrow parse.
fn interval(IntervalMonthDayNano { months, days, nanoseconds }: IntervalMonthDayNano) -> String {
    format!("{months} months {days} days {} seconds", decimal(nanoseconds.into(), 9))
}

impl Serialize for ArrowValue<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { array, index, .. } = *self;
        macro_rules! value {
            ($kind:ty) => {
                array.as_primitive::<$kind>().value(index)
            };
        }
        match array.data_type() {
            kind if kind.is_null() || array.is_null(index) => serializer.serialize_none(),
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => {
                serializer.serialize_str(self.as_str().unwrap_or_default())
            }
            DataType::Boolean => serializer.serialize_bool(array.as_boolean().value(index)),
            DataType::Int8 => serializer.serialize_i8(value!(Int8Type)),
            DataType::Int16 => serializer.serialize_i16(value!(Int16Type)),
            DataType::Int32 => serializer.serialize_i32(value!(Int32Type)),
            DataType::Int64 => serializer.serialize_i64(value!(Int64Type)),
            DataType::UInt8 => serializer.serialize_u8(value!(UInt8Type)),
            DataType::UInt16 => serializer.serialize_u16(value!(UInt16Type)),
            DataType::UInt32 => serializer.serialize_u32(value!(UInt32Type)),
            DataType::UInt64 => serializer.serialize_u64(value!(UInt64Type)),
            DataType::Float16 => self.float(value!(Float16Type).to_f32(), serializer),
            DataType::Float32 => self.float(value!(Float32Type), serializer),
            DataType::Float64 => self.float(value!(Float64Type), serializer),
            DataType::Decimal128(_, scale) => serializer.serialize_str(&decimal(value!(Decimal128Type), *scale)),
            DataType::Date32 => self.calendar(array.as_primitive::<Date32Type>().value_as_date(index), "", serializer),
            DataType::Timestamp(unit, zone) => self.timestamp(*unit, if zone.is_some() { "Z" } else { "" }, serializer),
            DataType::Binary => serializer.serialize_bytes(array.as_binary::<i32>().value(index)),
            DataType::LargeBinary => serializer.serialize_bytes(array.as_binary::<i64>().value(index)),
            DataType::BinaryView => serializer.serialize_bytes(array.as_binary_view().value(index)),
            DataType::FixedSizeBinary(_) => {
                let bytes = array.as_fixed_size_binary().value(index);
                match uuid::Uuid::from_slice(bytes).ok().filter(|_| self.has_uuids) {
                    Some(uuid) => serializer.serialize_str(uuid.hyphenated().encode_lower(&mut [0; 36])),
                    None => serializer.serialize_bytes(bytes),
                }
            }
            DataType::List(_) => self.list(&array.as_list::<i32>().value(index), serializer),
            DataType::LargeList(_) => self.list(&array.as_list::<i64>().value(index), serializer),
            DataType::ListView(_) => self.list(&array.as_list_view::<i32>().value(index), serializer),
            DataType::LargeListView(_) => self.list(&array.as_list_view::<i64>().value(index), serializer),
            DataType::FixedSizeList(..) => self.list(&array.as_fixed_size_list().value(index), serializer),
            DataType::Struct(fields) => {
                let children = array.as_struct().columns().iter().map(|child| self.child(child.as_ref(), index));
                serializer.collect_map(fields.iter().map(|field| field.name()).zip(children))
            }
            DataType::Map(..) => self.map(serializer),
            DataType::Interval(IntervalUnit::MonthDayNano) => {
                serializer.serialize_str(&interval(value!(IntervalMonthDayNanoType)))
            }
            DataType::Duration(_) | DataType::Date64 if self.is_letter => {
                self.count(Error::custom("no count"), serializer)
            }
            kind if kind.is_primitive() => self.displayed(serializer),
            kind => Err(Error::custom(format_args!("the Arrow type {kind} is not supported; cast the column"))),
        }
    }
}

/// The rows as JSON objects, one per line. A value that JSON cannot express becomes Arrow's text for it.
pub fn json_rows(batch: &RecordBatch) -> String {
    let member = |(field, array): (&arrow_schema::FieldRef, &arrow_array::ArrayRef), index| {
        let value = ArrowValue { is_letter: true, ..ArrowValue::new(array.as_ref(), index, true) };
        let shown = || serde_json::Value::from(format!("{:?}", array.slice(index, 1))).to_string();
        let name = serde_json::Value::from(field.name().as_str());
        format!("{name}:{}", serde_json::to_string(&value).unwrap_or_else(|_| shown()))
    };
    let columns = || batch.schema_ref().fields().iter().zip(batch.columns());
    let row = |index| format!("{{{}}}", columns().map(|column| member(column, index)).collect::<Vec<_>>().join(","));
    (0..batch.num_rows()).map(row).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decimal_keeps_every_digit() {
        let texts = [(-5, 2), (12_345, 2), (0, 1), (7, 0), (-7, -2)].map(|(units, scale)| decimal(units, scale));
        assert_eq!(texts, ["-0.05", "123.45", "0.0", "7", "-700"]);
    }
}
