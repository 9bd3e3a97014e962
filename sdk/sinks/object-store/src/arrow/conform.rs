//! Arranges a batch's columns like the file's schema. The Parquet writer matches them by position at every level.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, RecordBatch, StructArray, cast::AsArray as _, make_array};
use arrow_schema::{DataType, Field, FieldRef, Fields, Schema};
use ratified_runtime::Cause;

use crate::format::{invalid_record, misconfigured};

/// Orders a batch's columns and nested fields like the schema's, by name. Leaf types are left to the Parquet writer, which
/// accepts equivalents such as `LargeUtf8` for `Utf8`.
///
/// # Errors
/// A missing or extra column is an error of the sink. A null in a required column is an error of the record.
pub fn conform(batch: RecordBatch, schema: &Schema) -> Result<RecordBatch, Cause> {
    if batch.schema_ref().fields() == schema.fields() {
        return Ok(batch);
    }
    conform_struct(&batch.into(), schema.fields(), "").map(RecordBatch::from)
}

fn conform_struct(array: &StructArray, wanted: &Fields, path: &str) -> Result<StructArray, Cause> {
    let mismatch = || {
        let names = |fields: &Fields| fields.iter().map(|field| format!("{path}{}", field.name())).collect::<Vec<_>>();
        let (found, wanted) = (names(array.fields()), names(wanted));
        misconfigured(format!(
            "the batch has columns {found:?} but the Parquet schema has {wanted:?}; use the same names"
        ))
    };
    let mut unused: Vec<_> = array.fields().iter().zip(array.columns()).collect();
    let mut columns = Vec::with_capacity(wanted.len());
    for field in wanted {
        let index = unused.iter().position(|(found, _)| found.name() == field.name()).ok_or_else(mismatch)?;
        columns.push(unused.remove(index).1.clone());
    }
    if !unused.is_empty() {
        return Err(mismatch());
    }
    rebuild_struct(array, &columns, wanted, path)
}

/// `columns` are already in the order of `wanted`.
fn rebuild_struct(
    array: &StructArray,
    columns: &[ArrayRef],
    wanted: &Fields,
    path: &str,
) -> Result<StructArray, Cause> {
    let (mut fields, mut arrays) = (Vec::new(), Vec::new());
    for (field, column) in wanted.iter().zip(columns) {
        let path = format!("{path}{}", field.name());
        let column = conform_array(column, field.data_type(), &path)?;
        if !field.is_nullable()
            && let Some(nulls) = column.logical_nulls().filter(|nulls| nulls.null_count() > 0)
            && !array.nulls().is_some_and(|parent| parent.contains(&nulls))
        {
            return Err(unexpected_null(&path));
        }
        fields.push(retyped(field, &column));
        arrays.push(column);
    }
    StructArray::try_new(fields.into(), arrays, array.nulls().cloned()).map_err(misconfigured)
}

fn conform_array(array: &ArrayRef, wanted: &DataType, path: &str) -> Result<ArrayRef, Cause> {
    use DataType::{Dictionary, FixedSizeList, LargeList, LargeListView, List, ListView, Map, Struct};

    let items = |item: &FieldRef, wrap: &dyn Fn(FieldRef) -> DataType| {
        with_child(array, item, wrap, path, |child| conform_array(child, item.data_type(), path))
    };
    match (array.data_type(), wanted) {
        (found, _) if found == wanted || !(found.is_nested() || wanted.is_nested()) => Ok(array.clone()),
        (Struct(_), Struct(fields)) => Ok(Arc::new(conform_struct(array.as_struct(), fields, &format!("{path}."))?)),
        (List(_), List(item)) => items(item, &List),
        (LargeList(_), LargeList(item)) => items(item, &LargeList),
        (ListView(_), ListView(item)) => items(item, &ListView),
        (LargeListView(_), LargeListView(item)) => items(item, &LargeListView),
        (FixedSizeList(_, length), FixedSizeList(item, _)) => items(item, &|item| FixedSizeList(item, *length)),
        // A map's key and value are positional; libraries name them differently.
        (Map(_, sorted), Map(entry, _)) => with_child(array, entry, &|entry| Map(entry, *sorted), path, |child| {
            let Struct(pair) = entry.data_type() else { return Ok(child.clone()) };
            Ok(Arc::new(rebuild_struct(child.as_struct(), child.as_struct().columns(), pair, &format!("{path}."))?))
        }),
        (_, Dictionary(_, values)) => conform_array(array, values, path),
        (Dictionary(..), _) => {
            let dictionary = array.as_any_dictionary();
            Ok(dictionary.with_values(conform_array(dictionary.values(), wanted, path)?))
        }
        (found, _) => Err(misconfigured(format!(
            "column {path:?} is {found} but the Parquet schema has {wanted}; use the same type"
        ))),
    }
}

/// Replaces the only child of a list or map.
fn with_child(
    array: &ArrayRef,
    field: &Field,
    wrap: &dyn Fn(FieldRef) -> DataType,
    path: &str,
    change: impl FnOnce(&ArrayRef) -> Result<ArrayRef, Cause>,
) -> Result<ArrayRef, Cause> {
    let data = array.to_data();
    let Some(child) = data.child_data().first() else { return Ok(array.clone()) };
    let child = change(&make_array(child.clone()))?;
    let rebuilt = data.into_builder().data_type(wrap(retyped(field, &child))).child_data(vec![child.to_data()]).build();
    let has_bad_null = !field.is_nullable() && child.null_count() > 0;
    rebuilt.map(make_array).map_err(|error| if has_bad_null { unexpected_null(path) } else { misconfigured(error) })
}

fn retyped(field: &Field, array: &ArrayRef) -> FieldRef {
    Arc::new(field.clone().with_data_type(array.data_type().clone()))
}

fn unexpected_null(path: &str) -> Cause {
    invalid_record(format!(
        "column {path:?} contains a null; provide a value, or make it nullable in the Parquet schema"
    ))
}
