//! Defines a new table from an Arrow schema and partition expressions.

use std::{fmt::Display, sync::Arc};

use arrow_schema::{DataType, Field, Fields};
use iceberg::spec::{
    ListType, MapType, NestedField, NestedFieldRef, PartitionSpec, PrimitiveType, Schema, StructType, Transform, Type,
};
use ratified_runtime::SinkError;
use serde_json::{Map, Value, json};

use crate::{
    properties::Properties,
    schema::{UUID_EXTENSION, position},
};

/// The body of the request that creates the table, without its name.
pub(crate) fn definition(
    schema: &arrow_schema::Schema,
    partition_by: &[String],
    location: Option<&str>,
    properties: &Properties,
) -> Result<Map<String, Value>, SinkError> {
    let schema = Schema::builder()
        .with_fields(columns(schema.fields(), &mut 0).map_err(cannot_create)?)
        .build()
        .map_err(cannot_create)?;
    let mut properties = properties.clone();
    properties.entry("format-version".to_owned()).or_insert_with(|| "2".to_owned());
    let members = [
        ("partition-spec", json!(spec(&schema, partition_by)?)),
        ("schema", json!(schema)),
        ("properties", json!(properties)),
        ("location", json!(location)),
        ("stage-create", json!(false)),
    ];
    Ok(members.into_iter().filter(|(_, value)| !value.is_null()).map(|(key, value)| (key.to_owned(), value)).collect())
}

fn cannot_create(reason: impl Display) -> SinkError {
    SinkError::unusable(format!("cannot create the Iceberg table: {reason}"))
}

fn columns(fields: &Fields, last_id: &mut i32) -> Result<Vec<NestedFieldRef>, String> {
    // Siblings are numbered before their children, as catalogs number them.
    let ids: Vec<_> = fields.iter().map(|_| next(last_id)).collect();
    fields.iter().zip(ids).map(|(field, id)| column(id, field.name(), field, last_id)).collect()
}

pub(crate) fn optional_column(field: &Field, last_id: &mut i32) -> Result<NestedFieldRef, String> {
    column(next(last_id), field.name(), &field.clone().with_nullable(true), last_id)
}

fn next(last_id: &mut i32) -> i32 {
    *last_id += 1;
    *last_id
}

fn column(id: i32, name: &str, field: &Field, last_id: &mut i32) -> Result<NestedFieldRef, String> {
    let no_equivalent = || {
        let name = field.name();
        let kind = field.data_type();
        format!("column {name:?} has the type {kind}, which Iceberg lacks; use another type")
    };
    let kind = match field.data_type() {
        DataType::Struct(fields) if !fields.is_empty() => Type::Struct(StructType::new(columns(fields, last_id)?)),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            Type::List(ListType::new(column(next(last_id), "element", item, last_id)?))
        }
        DataType::Map(entry, _) => {
            let DataType::Struct(pair) = entry.data_type() else { return Err(no_equivalent()) };
            let [key, value] = &**pair else { return Err(no_equivalent()) };
            let key_id = next(last_id);
            let value_id = next(last_id);
            Type::Map(MapType::new(column(key_id, "key", key, last_id)?, column(value_id, "value", value, last_id)?))
        }
        DataType::FixedSizeBinary(16) if field.extension_type_name() == Some(UUID_EXTENSION) => {
            Type::Primitive(PrimitiveType::Uuid)
        }
        other => Type::Primitive(primitive(other).ok_or_else(no_equivalent)?),
    };
    Ok(Arc::new(NestedField::new(id, name, kind, !field.is_nullable())))
}

fn primitive(kind: &DataType) -> Option<PrimitiveType> {
    Some(match *kind {
        DataType::Boolean => PrimitiveType::Boolean,
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::UInt8 | DataType::UInt16 => PrimitiveType::Int,
        DataType::Int64 | DataType::UInt32 | DataType::UInt64 => PrimitiveType::Long,
        DataType::Float16 | DataType::Float32 => PrimitiveType::Float,
        DataType::Float64 => PrimitiveType::Double,
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale) => {
            PrimitiveType::Decimal { precision: precision.into(), scale: scale.try_into().ok()? }
        }
        DataType::Date32 | DataType::Date64 => PrimitiveType::Date,
        DataType::Time32(_) | DataType::Time64(_) => PrimitiveType::Time,
        DataType::Timestamp(_, None) => PrimitiveType::Timestamp,
        DataType::Timestamp(_, Some(_)) => PrimitiveType::Timestamptz,
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => PrimitiveType::String,
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => PrimitiveType::Binary,
        DataType::FixedSizeBinary(length) => PrimitiveType::Fixed(length.try_into().ok()?),
        DataType::Dictionary(_, ref values) => return primitive(values),
        _ => return None,
    })
}

fn spec(schema: &Schema, expressions: &[String]) -> Result<PartitionSpec, SinkError> {
    let mut builder = PartitionSpec::builder(schema.clone());
    for expression in expressions {
        let invalid = |reason: &str| cannot_create(format!("invalid partition expression {expression:?}: {reason}"));
        let is_column = schema.field_by_name(expression).is_some() || !expression.contains('(');
        let parsed = if is_column { Some((expression.as_str(), Transform::Identity, "")) } else { parse(expression) };
        let (source, transform, suffix) = parsed.ok_or_else(|| {
            invalid("use a column, year(c), month(c), day(c), hour(c), bucket(n, c) or truncate(n, c), with n above 0")
        })?;
        let column = schema.field_by_name(source).filter(|column| position(schema.as_struct(), column.id).is_some());
        let column = column.ok_or_else(|| invalid(&format!("there is no column {source:?} outside lists and maps")))?;
        if transform.result_type(&column.field_type).is_err() {
            let kind = &column.field_type;
            return Err(invalid(&format!("the column is a {kind}; set another type with create_table_with")));
        }
        let added = builder.add_partition_field(source, format!("{source}{suffix}"), transform);
        builder = added.map_err(|error| invalid(error.message()))?;
    }
    builder.build().map_err(cannot_create)
}

/// Parses Spark's or Trino's syntax into the column, the transform and the suffix of the partition field's name.
fn parse(expression: &str) -> Option<(&str, Transform, &'static str)> {
    let (function, arguments) = expression.trim().strip_suffix(')')?.split_once('(')?;
    let sized = || {
        let (first, second) = arguments.split_once(',')?;
        [(first, second), (second, first)].into_iter().find_map(|(size, column)| {
            Some((size.trim().parse::<i32>().ok().filter(|size| *size > 0)?.unsigned_abs(), column.trim()))
        })
    };
    let column = arguments.trim();
    match function.trim().to_ascii_lowercase().as_str() {
        "identity" => Some((column, Transform::Identity, "")),
        "year" | "years" => Some((column, Transform::Year, "_year")),
        "month" | "months" => Some((column, Transform::Month, "_month")),
        "day" | "days" => Some((column, Transform::Day, "_day")),
        "hour" | "hours" => Some((column, Transform::Hour, "_hour")),
        "void" => Some((column, Transform::Void, "_null")),
        "bucket" => sized().map(|(count, column)| (column, Transform::Bucket(count), "_bucket")),
        "truncate" => sized().map(|(width, column)| (column, Transform::Truncate(width), "_trunc")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn define(expression: &str) -> Result<Map<String, Value>, SinkError> {
        let fields = vec![
            Field::new("name", DataType::Utf8, false),
            Field::new("price (net)", DataType::Int32, false),
            Field::new_list("tags", Field::new("item", DataType::Utf8, true), true),
        ];
        definition(&arrow_schema::Schema::new(fields), &[expression.to_owned()], None, &Properties::new())
    }

    #[test]
    fn spark_and_trino_syntax_are_equivalent() {
        assert_eq!(define("bucket(8, name)").unwrap(), define(" BUCKET( name,8 )").unwrap());
        assert_eq!(define("price (net)").unwrap(), define("identity(price (net))").unwrap());
    }

    #[test]
    fn an_invalid_expression_is_explained() {
        for (expression, reason) in [
            ("bucket(0, name)", "above 0"),
            ("truncate(4000000000, name)", "above 0"),
            ("week(name)", "use a column"),
            ("nmae", "no column \"nmae\""),
            ("tags.element", "outside lists"),
            ("day(name)", "is a string"),
        ] {
            let error = define(expression).unwrap_err().to_string();
            assert!(error.contains(expression) && error.contains(reason), "{error}");
        }
    }
}
