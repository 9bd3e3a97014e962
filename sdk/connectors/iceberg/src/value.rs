//! Iceberg's binary single-value serialization, which bounds and partition values use.

use arrow_array::{
    Array,
    cast::AsArray,
    types::{
        Date32Type, Decimal128Type, Float32Type, Float64Type, Int32Type, Int64Type, Time64MicrosecondType,
        TimestampMicrosecondType,
    },
};
use arrow_schema::DataType;
use base64::{Engine, prelude::BASE64_STANDARD};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

/// A serialized value. In JSON it is Base64, which keeps floats and decimals exact.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Encoded(pub(crate) Vec<u8>);

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Encoded {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(deserializer)?).map(Self).map_err(D::Error::custom)
    }
}

/// Appends a non-null value. Returns `None` if the array is not of a primitive Iceberg type.
pub(crate) fn encode(array: &dyn Array, row: usize, out: &mut Vec<u8>) -> Option<()> {
    match array.data_type() {
        DataType::Boolean => out.push(array.as_boolean().value(row).into()),
        DataType::Int32 => out.extend(array.as_primitive::<Int32Type>().value(row).to_le_bytes()),
        DataType::Date32 => out.extend(array.as_primitive::<Date32Type>().value(row).to_le_bytes()),
        DataType::Int64 => out.extend(array.as_primitive::<Int64Type>().value(row).to_le_bytes()),
        DataType::Time64(_) => out.extend(array.as_primitive_opt::<Time64MicrosecondType>()?.value(row).to_le_bytes()),
        DataType::Timestamp(..) => {
            out.extend(array.as_primitive_opt::<TimestampMicrosecondType>()?.value(row).to_le_bytes());
        }
        DataType::Float32 => out.extend(array.as_primitive::<Float32Type>().value(row).to_le_bytes()),
        DataType::Float64 => out.extend(array.as_primitive::<Float64Type>().value(row).to_le_bytes()),
        DataType::Decimal128(..) => out.extend(decimal_bytes(array.as_primitive::<Decimal128Type>().value(row))),
        DataType::Utf8 => out.extend(array.as_string::<i32>().value(row).as_bytes()),
        DataType::Binary => out.extend(array.as_binary::<i32>().value(row)),
        DataType::FixedSizeBinary(_) => out.extend(array.as_fixed_size_binary().value(row)),
        _ => return None,
    }
    Some(())
}

/// The shortest big-endian two's complement form.
pub(crate) fn decimal_bytes(unscaled: i128) -> impl Iterator<Item = u8> {
    let sign_bits = unscaled.leading_zeros().max(unscaled.leading_ones());
    unscaled.to_be_bytes().into_iter().skip((sign_bits as usize - 1) / 8)
}
