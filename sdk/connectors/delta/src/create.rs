//! The first commit of a new table. It declares the oldest protocol that fits, so that older readers can open the
//! table.

use std::{collections::HashSet, time::SystemTime};

use arrow_schema::{DataType, Fields, Schema};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::actions::{ENGINE_INFO, unix_millis};

pub(crate) fn first_commit(schema: &Schema, partition_by: &[String]) -> Result<String, String> {
    let mut seen = HashSet::new();
    for name in partition_by {
        let field = schema.field_with_name(name).map_err(|_| {
            format!(
                "there is no column {name:?} to partition by; Delta has no transforms, so add the value as a column"
            )
        })?;
        if !can_partition_by(field.data_type()) || !seen.insert(name) {
            return Err(format!(
                "cannot partition by {name:?}; use distinct columns that are neither binary nor nested"
            ));
        }
    }
    if partition_by.len() >= schema.fields().len() {
        return Err("it needs at least one column that is not a partition column".to_owned());
    }
    let is_local_time = |data_type: &DataType| matches!(value_type(data_type), DataType::Timestamp(_, None));
    let protocol = if schema.flattened_fields().iter().any(|field| is_local_time(field.data_type())) {
        // These include the features of version 2. Spark cannot read required columns without `invariants`.
        let reader = ["timestampNtz"];
        let writer = ["appendOnly", "invariants", "timestampNtz"];
        json!({"minReaderVersion": 3, "minWriterVersion": 7, "readerFeatures": reader, "writerFeatures": writer})
    } else {
        json!({"minReaderVersion": 1, "minWriterVersion": 2})
    };
    let now = unix_millis(SystemTime::now());
    let info =
        json!({"timestamp": now, "operation": "CREATE TABLE", "operationParameters": {}, "engineInfo": ENGINE_INFO});
    let metadata = json!({
        "id": Uuid::new_v4(),
        "format": {"provider": "parquet", "options": {}},
        "schemaString": struct_type(schema.fields(), false)?.to_string(),
        "partitionColumns": partition_by,
        "configuration": {},
        "createdTime": now,
    });
    let actions = [json!({"commitInfo": info}), json!({"protocol": protocol}), json!({"metaData": metadata})];
    Ok(actions.map(|action| format!("{action}\n")).concat())
}

pub(crate) fn value_type(data_type: &DataType) -> &DataType {
    match data_type {
        DataType::Dictionary(_, values) => values,
        other => other,
    }
}

/// Spark checks NOT NULL on a nested field even where its parent is null, and rejects it inside arrays and maps. So all
/// fields below those are nullable.
pub(crate) fn struct_type(fields: &Fields, is_optional: bool) -> Result<Value, String> {
    let mut names = HashSet::new();
    let mut converted = Vec::new();
    for field in fields {
        let name = field.name();
        if !names.insert(name.to_lowercase()) {
            return Err(format!("column {name:?} occurs twice, ignoring case; rename one"));
        }
        let is_nullable = is_optional || field.is_nullable();
        let delta = delta_type(field.data_type(), is_nullable).map_err(|why| format!("column {name:?}: {why}"))?;
        converted.push(json!({"name": name, "type": delta, "nullable": is_nullable, "metadata": {}}));
    }
    Ok(json!({"type": "struct", "fields": converted}))
}

fn delta_type(arrow: &DataType, is_optional: bool) -> Result<Value, String> {
    use DataType as T;

    Ok(match value_type(arrow) {
        T::Boolean => json!("boolean"),
        T::Int8 => json!("byte"),
        T::Int16 | T::UInt8 => json!("short"),
        T::Int32 | T::UInt16 => json!("integer"),
        T::Int64 | T::UInt32 | T::UInt64 => json!("long"),
        T::Float16 | T::Float32 => json!("float"),
        T::Float64 => json!("double"),
        T::Utf8 | T::LargeUtf8 | T::Utf8View => json!("string"),
        T::Binary | T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_) => json!("binary"),
        T::Date32 | T::Date64 => json!("date"),
        T::Timestamp(_, Some(_)) => json!("timestamp"),
        T::Timestamp(_, None) => json!("timestamp_ntz"),
        T::Decimal32(digits, scale) | T::Decimal64(digits, scale) | T::Decimal128(digits, scale)
            if (1..=38).contains(digits) && u8::try_from(*scale).is_ok_and(|scale| scale <= *digits) =>
        {
            json!(format!("decimal({digits},{scale})"))
        }
        T::Struct(fields) if !fields.is_empty() => struct_type(fields, is_optional)?,
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) => {
            json!({"type": "array", "elementType": delta_type(item.data_type(), true)?, "containsNull": true})
        }
        T::Map(entry, _)
            if let T::Struct(pair) = entry.data_type()
                && let [key, value] = &pair[..] =>
        {
            json!({
                "type": "map",
                "keyType": delta_type(key.data_type(), true)?,
                "valueType": delta_type(value.data_type(), true)?,
                "valueContainsNull": true,
            })
        }
        other => return Err(format!("Delta has no type for {other}; use another type")),
    })
}

pub(crate) fn can_partition_by(data_type: &DataType) -> bool {
    let values = value_type(data_type);
    values.is_primitive() || values.is_string() || *values == DataType::Boolean
}

#[cfg(test)]
mod tests {
    use arrow_schema::{Field, TimeUnit};

    use super::*;

    #[test]
    fn every_protocol_allows_required_columns() {
        for (zone, expected) in [(Some("UTC".into()), r#""minWriterVersion":2"#), (None, r#""invariants""#)] {
            let schema = Schema::new(vec![Field::new("at", DataType::Timestamp(TimeUnit::Second, zone), false)]);
            assert!(first_commit(&schema, &[]).unwrap().contains(expected));
        }
    }
}
