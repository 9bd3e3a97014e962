//! Compares two schemas of one table, matching their columns by name.

use std::sync::Arc;

use arrow_schema::{DataType, Field, FieldRef, Fields};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;

/// The field metadata that identifies a column across renames, in Iceberg and in Delta Lake.
const IDENTITY_KEYS: [&str; 2] = [PARQUET_FIELD_ID_META_KEY, "delta.columnMapping.physicalName"];

/// The table's columns, with the declared types that give a record's value its meaning: the unit of an integer time, and
/// whether text is a UUID. The table does not record them.
pub(crate) fn as_declared(table: &Fields, declared: &Fields) -> Fields {
    let column = |field: &FieldRef| match declared.find(field.name()) {
        Some((_, declared)) => with_declared_type(field, declared.data_type()),
        None => field.clone(),
    };
    table.iter().map(column).collect()
}

fn with_declared_type(field: &Field, declared: &DataType) -> FieldRef {
    use DataType as T;

    let data_type = match (field.data_type(), declared) {
        (_, T::Dictionary(_, values)) => return with_declared_type(field, values),
        (T::Struct(fields), T::Struct(declared)) => T::Struct(as_declared(fields, declared)),
        (T::List(item), T::List(declared) | T::LargeList(declared) | T::FixedSizeList(declared, _)) => {
            T::List(with_declared_type(item, declared.data_type()))
        }
        // Libraries name a map's key and value differently, so they are matched by position.
        (T::Map(entry, sorted), T::Map(declared, _)) => {
            let pairs = children(entry).iter().zip(children(declared));
            let pair = pairs.map(|(field, declared)| with_declared_type(field, declared.data_type())).collect();
            T::Map(Arc::new(Field::clone(entry).with_data_type(T::Struct(pair))), *sorted)
        }
        (T::Timestamp(_, zone), T::Timestamp(unit, _)) => T::Timestamp(*unit, zone.clone()),
        (T::Binary | T::LargeBinary, T::FixedSizeBinary(_)) => declared.clone(),
        (stored, _) if stored.is_temporal() && declared.is_temporal() => declared.clone(),
        (stored, _) => stored.clone(),
    };
    Arc::new(field.clone().with_data_type(data_type))
}

/// The first name that both schemas have, but for different columns.
pub(crate) fn reassigned_name(old: &[FieldRef], new: &[FieldRef]) -> Option<String> {
    old.iter().find_map(|old| {
        let new = new.iter().find(|new| new.name() == old.name())?;
        let mut ids = IDENTITY_KEYS.iter().filter_map(|key| old.metadata().get(key).zip(new.metadata().get(key)));
        if ids.any(|(old, new)| old != new) {
            return Some(old.name().clone());
        }
        reassigned_name(children(old), children(new)).map(|child| format!("{}.{child}", old.name()))
    })
}

fn children(field: &Field) -> &[FieldRef] {
    match field.data_type() {
        DataType::Struct(fields) => fields,
        DataType::List(item) | DataType::Map(item, _) => std::slice::from_ref(item),
        _ => &[],
    }
}
