//! Reads a dead letter of a Parquet source back into a row.

use std::{fmt, sync::Arc};

use arrow_array::{
    ArrayRef, BinaryArray, Int64Array, ListArray, MapArray, RecordBatch, StringArray, StructArray,
    builder::OffsetBufferBuilder, new_empty_array, new_null_array,
};
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use arrow_select::concat::concat;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use parquet::arrow::encode_arrow_schema;
use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::{Value, json, value::RawValue};

use crate::{
    arrow::{
        Origin,
        cast::{cast_column, from_counts, item_of},
        exact::{fits_scale, plain_decimal},
    },
    shown::quoted,
};

/// A larger schema is not repeated in each letter, which then needs its file.
const MAX_SCHEMA_BYTES: usize = 48 * 1024;

type Parsed<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The `format` in a letter's details.
pub(super) fn format(schema: &Schema) -> Option<Value> {
    let encoded = Some(encode_arrow_schema(schema)).filter(|encoded| encoded.len() <= MAX_SCHEMA_BYTES)?;
    Some(json!({ "arrow_schema": encoded }))
}

pub(super) fn schema(format: &Value) -> Option<SchemaRef> {
    let bytes = STANDARD.decode(format.get("arrow_schema")?.as_str()?).ok()?;
    super::footer::decode(|| arrow_ipc::convert::try_schema_from_ipc_buffer(&bytes)).ok().map(Arc::new)
}

/// The inverse of [`json_rows`](crate::arrow::row::json_rows), for one row. An absent field is null.
pub(super) fn row(content: &str, schema: &SchemaRef) -> Parsed<RecordBatch> {
    Ok(RecordBatch::try_new(schema.clone(), members(content, schema.fields())?)?)
}

fn members(object: &str, fields: &Fields) -> Parsed<Vec<ArrayRef>> {
    let Members(mut members) = serde_json::from_str(object)?;
    let mut take = |field: &FieldRef| {
        let text =
            members.iter().position(|(name, _)| name == field.name()).map_or("null", |at| members.remove(at).1.get());
        value(text, field).map_err(|error| format!("field {}: {error}", quoted(field.name())).into())
    };
    let columns = fields.iter().map(&mut take).collect::<Parsed<_>>()?;
    match members.first() {
        Some((name, _)) => Err(format!("field {} is repeated, or its file had no such column", quoted(name)).into()),
        None => Ok(columns),
    }
}

/// An array of one value.
fn value(json: &str, field: &Field) -> Parsed<ArrayRef> {
    let kind = field.data_type();
    let strictly =
        |array: ArrayRef| cast_with_options(&array, kind, &CastOptions { safe: false, ..CastOptions::default() });
    let offsets = |length| {
        let mut offsets = OffsetBufferBuilder::new(1);
        offsets.push_length(length);
        offsets.finish()
    };
    Ok(match kind {
        _ if json == "null" => new_null_array(kind, 1),
        DataType::Dictionary(_, values) => strictly(value(json, &Field::new(field.name(), (**values).clone(), true))?)?,
        DataType::Struct(fields) => Arc::new(StructArray::try_new(fields.clone(), members(json, fields)?, None)?),
        DataType::Map(entry, sorted) if let DataType::Struct(pair) = entry.data_type() => {
            let (keys, values): (Vec<_>, Vec<_>) = pairs(json)?.into_iter().unzip();
            let columns = [&keys, &values]
                .into_iter()
                .zip(pair)
                .map(|(texts, field)| column(texts.iter().map(String::as_str), field));
            let entries = StructArray::try_new(pair.clone(), columns.collect::<Parsed<_>>()?, None)?;
            Arc::new(MapArray::try_new(entry.clone(), offsets(keys.len()), entries, None, *sorted)?)
        }
        _ if let Some(item) = item_of(kind) => {
            let items: Vec<&RawValue> = serde_json::from_str(json)?;
            let values = column(items.iter().map(|item| item.get()), item)?;
            strictly(Arc::new(ListArray::try_new(item.clone(), offsets(items.len()), values, None)?))?
        }
        _ if kind.is_binary() && json.starts_with('[') => {
            let bytes: ArrayRef = Arc::new(BinaryArray::from_iter_values([serde_json::from_str::<Vec<u8>>(json)?]));
            cast_column(&bytes, field, kind, field.name())?
        }
        _ if kind.is_temporal()
            && !matches!(kind, DataType::Interval(_))
            && let Ok(count) = json.parse() =>
        {
            from_counts(Int64Array::from_iter_values([count]), kind, field.name())?
        }
        _ => {
            let is_quoted = json.starts_with('"') || kind.is_string();
            let text = if is_quoted { serde_json::from_str(json)? } else { json.to_owned() };
            let texts = |text: &str| Arc::new(StringArray::from(vec![text])) as ArrayRef;
            match kind {
                DataType::Interval(_) => strictly(texts(&text))?,
                DataType::Decimal256(_, scale) => {
                    let exact = plain_decimal(&text).filter(|plain| fits_scale(plain, *scale));
                    strictly(texts(&exact.ok_or_else(|| format!("{kind} cannot hold {}", quoted(&text)))?))?
                }
                // Like the value of a partition, this text may be a number.
                _ => cast_column(&texts(&text), &Origin::Partition.mark(field.clone()), kind, field.name())?,
            }
        }
    })
}

fn column<'a>(values: impl Iterator<Item = &'a str>, field: &Field) -> Parsed<ArrayRef> {
    let mut arrays = values.map(|json| value(json, field)).collect::<Parsed<Vec<_>>>()?;
    arrays.push(new_empty_array(field.data_type()));
    Ok(concat(&Vec::from_iter(arrays.iter().map(AsRef::as_ref)))?)
}

/// The JSON texts of a map's keys and values. A map is an object, or a list of pairs.
fn pairs(json: &str) -> serde_json::Result<Vec<(String, String)>> {
    if json.starts_with('[') {
        let pairs: Vec<(&RawValue, &RawValue)> = serde_json::from_str(json)?;
        return Ok(pairs.into_iter().map(|(key, value)| (key.to_string(), value.to_string())).collect());
    }
    let Members(members) = serde_json::from_str(json)?;
    Ok(members.into_iter().map(|(key, value)| (Value::from(key).to_string(), value.to_string())).collect())
}

/// An object's members in their order, with any repeated names.
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}
