//! Decides whether staged files are still readable under the table's current schema. Columns match by field id.

use iceberg::spec::{NestedFieldRef, PartitionSpec, PrimitiveType, Schema, Transform, Type};
use ratified_runtime::SinkError;

pub(crate) fn check(staged: &Schema, spec: &PartitionSpec, current: &Schema) -> Result<(), SinkError> {
    let sources = spec.fields().iter().filter(|field| field.transform != Transform::Void).map(|field| field.source_id);
    let dropped = sources.filter(|id| current.field_by_id(*id).is_none()).find_map(|id| staged.name_by_field_id(id));
    let change = dropped
        .map(|name| format!("the partition column {name:?} was dropped"))
        .or_else(|| current.as_struct().fields().iter().find_map(|column| incompatibility(column, staged, current)));
    change.map_or(Ok(()), |change| {
        Err(SinkError::unusable(format!(
            "the Iceberg table's schema changed after the files were staged: {change}; revert the change and restart \
             the job"
        )))
    })
}

fn incompatibility(column: &NestedFieldRef, staged: &Schema, current: &Schema) -> Option<String> {
    let name = current.name_by_field_id(column.id).unwrap_or(&column.name);
    let Some(old) = staged.field_by_id(column.id) else {
        // The staged values would silently read as null.
        if staged.field_id_by_name(name).is_some_and(|id| current.field_by_id(id).is_none()) {
            return Some(format!("column {name:?} was dropped and another column took its name"));
        }
        let needs_value = column.required && column.initial_default.is_none();
        return needs_value.then(|| format!("the required column {name:?} was added"));
    };
    if column.required && !old.required {
        return Some(format!("column {name:?} became required"));
    }
    let child = |child| incompatibility(child, staged, current);
    match (&*old.field_type, &*column.field_type) {
        (Type::Primitive(from), Type::Primitive(to)) if is_readable_as(from, to) => None,
        (Type::Struct(_), Type::Struct(columns)) => columns.fields().iter().find_map(child),
        (Type::List(_), Type::List(list)) => child(&list.element_field),
        (Type::Map(_), Type::Map(map)) => child(&map.key_field).or_else(|| child(&map.value_field)),
        (from, to) => Some(format!("column {name:?} changed from {from} to {to}")),
    }
}

fn is_readable_as(from: &PrimitiveType, to: &PrimitiveType) -> bool {
    use PrimitiveType::{Decimal, Double, Float, Int, Long};
    match (from, to) {
        (Int, Long) | (Float, Double) => true,
        (Decimal { precision, scale }, Decimal { precision: wider, scale: same }) => {
            precision <= wider && scale == same
        }
        _ => from == to,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn record(id: i32, required: bool, kind: impl Into<Value>) -> Value {
        let field = json!({"id": id, "name": "a", "required": required, "type": kind.into()});
        json!({"type": "struct", "schema-id": 0, "fields": [field]})
    }

    #[test]
    fn only_changes_that_keep_the_files_readable_pass() {
        let empty = json!({"type": "struct", "schema-id": 0, "fields": []});
        for (old, new, compatible) in [
            (record(2, true, "int"), record(2, false, "long"), true),
            (record(2, true, "long"), record(2, true, "int"), false),
            (record(2, false, "int"), record(2, true, "int"), false),
            (record(2, true, "float"), record(2, true, "double"), true),
            (record(2, true, "decimal(5,2)"), record(2, true, "decimal(9,2)"), true),
            (record(2, true, "decimal(5,2)"), record(2, true, "decimal(9,3)"), false),
            (record(2, true, "int"), record(3, false, "int"), false),
            (empty.clone(), record(3, true, "int"), false),
            (empty.clone(), record(3, false, record(4, true, "int")), true),
            (record(2, true, "int"), empty, true),
        ] {
            let nested = [&old, &new].map(|inner| record(1, false, inner.clone()));
            for pair in [[old, new], nested] {
                let [old, new] = pair.each_ref().map(|json| crate::schema::parse(json).unwrap());
                assert_eq!(check(&old, &PartitionSpec::unpartition_spec(), &new).is_ok(), compatible, "{pair:?}");
            }
        }
    }
}
