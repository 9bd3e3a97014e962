//! Reads an Iceberg schema, and converts it to Arrow with Parquet field ids.

use std::{collections::HashMap, sync::Arc};

use arrow_schema::{DataType, Field, Fields, TimeUnit};
use iceberg::spec::{NestedField, PrimitiveType, Schema, StructType, Type};
use ratified_lake::COLUMN_DEFAULT;
use ratified_runtime::SinkError;
use serde::Deserialize;
use serde_json::Value;

use crate::errors::{invalid, unsupported};

pub(crate) const UUID_EXTENSION: &str = "arrow.uuid";

pub(crate) fn parse(json: &Value) -> Result<Schema, SinkError> {
    Schema::deserialize(json).map_err(|error| match unknown_type(json) {
        Some(name) => unsupported(format!("the type {name:?}"), "drop the column"),
        None => invalid(error),
    })
}

fn unknown_type(json: &Value) -> Option<&str> {
    if let Some(name) = json.as_str() {
        return Type::deserialize(json).is_err().then_some(name);
    }
    let fields = json.get("fields").and_then(Value::as_array).into_iter().flatten();
    let children = ["element", "key", "value"].into_iter().filter_map(|key| json.get(key));
    fields.filter_map(|field| field.get("type")).chain(children).find_map(unknown_type)
}

pub(crate) fn to_arrow(columns: &StructType) -> Result<Fields, SinkError> {
    columns.fields().iter().map(|column| field(column)).collect()
}

fn field(column: &NestedField) -> Result<Field, SinkError> {
    let name = &column.name;
    let data_type = match &*column.field_type {
        Type::Primitive(kind) => primitive(kind),
        Type::Struct(columns) => Some(DataType::Struct(to_arrow(columns)?)),
        Type::List(list) => Some(DataType::List(Arc::new(field(&list.element_field)?))),
        Type::Map(map) => {
            let entry = vec![field(&map.key_field)?, field(&map.value_field)?];
            Some(DataType::Map(Arc::new(Field::new_struct("key_value", entry, false)), false))
        }
        Type::Variant(_) => None,
    };
    let data_type = data_type
        .ok_or_else(|| unsupported(format!("the type {} for column {name:?}", column.field_type), "drop the column"))?;
    let mut metadata = HashMap::from([("PARQUET:field_id".to_owned(), column.id.to_string())]);
    if *column.field_type == Type::Primitive(PrimitiveType::Uuid) {
        metadata.insert("ARROW:extension:name".to_owned(), UUID_EXTENSION.to_owned());
    }
    if column.write_default.is_some() {
        // Empty text marks an unsupported default. A record that omits the column then stops the job.
        metadata.insert(COLUMN_DEFAULT.to_owned(), default_json(column).unwrap_or_default());
    }
    Ok(Field::new(name, data_type, !column.required).with_metadata(metadata))
}

/// Iceberg's JSON form of a value is one that records may have too, except for binary and nested values.
fn default_json(column: &NestedField) -> Option<String> {
    let kind = column
        .field_type
        .as_primitive_type()
        .filter(|kind| !matches!(kind, PrimitiveType::Binary | PrimitiveType::Fixed(_)))?;
    let json = column.write_default.clone()?.try_into_json(&Type::Primitive(kind.clone())).ok()?;
    (!json.is_null()).then(|| json.to_string())
}

fn primitive(kind: &PrimitiveType) -> Option<DataType> {
    Some(match *kind {
        PrimitiveType::Boolean => DataType::Boolean,
        PrimitiveType::Int => DataType::Int32,
        PrimitiveType::Long => DataType::Int64,
        PrimitiveType::Float => DataType::Float32,
        PrimitiveType::Double => DataType::Float64,
        PrimitiveType::Decimal { precision: precision @ 1..=38, scale } => {
            DataType::Decimal128(precision.try_into().ok()?, scale.try_into().ok()?)
        }
        PrimitiveType::Date => DataType::Date32,
        PrimitiveType::Time => DataType::Time64(TimeUnit::Microsecond),
        PrimitiveType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
        PrimitiveType::Timestamptz => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        PrimitiveType::String => DataType::Utf8,
        PrimitiveType::Uuid => DataType::FixedSizeBinary(16),
        PrimitiveType::Fixed(length) => DataType::FixedSizeBinary(length.try_into().ok()?),
        PrimitiveType::Binary => DataType::Binary,
        PrimitiveType::Decimal { .. } | PrimitiveType::TimestampNs | PrimitiveType::TimestamptzNs => return None,
    })
}

/// The indices that lead through structs to a field. A field inside a list or map has none.
pub(crate) fn position(columns: &StructType, id: i32) -> Option<Vec<usize>> {
    columns.fields().iter().enumerate().find_map(|(index, column)| match &*column.field_type {
        _ if column.id == id => Some(vec![index]),
        Type::Struct(inner) => position(inner, id).map(|rest| [vec![index], rest].concat()),
        _ => None,
    })
}

pub(crate) fn primitive_type(schema: &Schema, id: i32) -> Option<&PrimitiveType> {
    schema.field_by_id(id)?.field_type.as_primitive_type()
}
