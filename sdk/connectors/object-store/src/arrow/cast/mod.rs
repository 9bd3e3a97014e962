//! Converts an Arrow batch to exactly a sink's schema, by the rules for serde records.

mod leaves;
#[cfg(test)]
mod tests;

use std::{collections::HashMap, fmt::Display, sync::Arc};

use arrow_array::{
    Array, ArrayRef, ListArray, MapArray, RecordBatch, RecordBatchOptions, StructArray, UInt32Array,
    cast::AsArray as _, new_null_array,
};
use arrow_cast::{CastOptions, cast_with_options};
use arrow_schema::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use arrow_select::{concat::concat, take::take};
use ratified_runtime::{Cause, author::UnknownFields};

pub(crate) use self::leaves::{STORED_INTERVAL, counts, from_counts};
use super::{COLUMN_DEFAULT, Origin, to_record_batch};
use crate::{
    format::{invalid_record, misconfigured},
    shown::{excerpt, listed, quoted},
};

/// Converts a batch to this schema. Columns and nested fields match by name, and an absent nullable one is null.
///
/// # Errors
/// A value that its column cannot hold is an error of the record. A type that does not convert is an error of the sink.
pub fn cast_batch(
    batch: &RecordBatch,
    schema: &SchemaRef,
    unknown_fields: UnknownFields,
) -> Result<RecordBatch, Cause> {
    Cast { unknown_fields: Some(unknown_fields), allows_missing: true }.batch(batch, schema)
}

/// Like [`cast_batch`] for a file, which has no policy for unknown fields.
pub(crate) fn cast_to_file(batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, Cause> {
    Cast { unknown_fields: None, allows_missing: true }.batch(batch, schema)
}

/// Gives a batch this schema. Columns and nested fields match by name, and values are converted if their column can
/// hold them, such as `LargeUtf8` to `Utf8` or `Int32` to `Int64`.
///
/// # Errors
/// A missing or extra column, or a type that does not convert, is an error of the sink. A value that its column cannot
/// hold, such as a null in a required column, is an error of the record.
pub fn conform(batch: RecordBatch, schema: &Schema) -> Result<RecordBatch, Cause> {
    if batch.schema_ref().fields() == schema.fields() {
        return Ok(batch);
    }
    Cast { unknown_fields: None, allows_missing: false }.batch(&batch, &Arc::new(schema.clone()))
}

/// Converts one column, whose name is `path`.
pub(crate) fn cast_column(array: &ArrayRef, found: &Field, wanted: &DataType, path: &str) -> Result<ArrayRef, Cause> {
    Cast { unknown_fields: None, allows_missing: false }.array(array, found, wanted, path)
}

#[derive(Clone, Copy)]
struct Cast {
    /// `Some` for a table. `None` for a file, which has no such policy.
    unknown_fields: Option<UnknownFields>,
    allows_missing: bool,
}

impl Cast {
    fn batch(self, batch: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch, Cause> {
        let columns = self.by_name(&batch.clone().into(), schema.fields(), "")?;
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        RecordBatch::try_new_with_options(schema.clone(), columns, &options).map_err(misconfigured)
    }

    fn by_name(self, array: &StructArray, wanted: &Fields, prefix: &str) -> Result<Vec<ArrayRef>, Cause> {
        let mut unused: Vec<_> = array.fields().iter().zip(array.columns()).map(Some).collect();
        let mut indexes = None;
        let mut columns = Vec::with_capacity(wanted.len());
        for (index, field) in wanted.iter().enumerate() {
            let path = format!("{prefix}{}", field.name());
            let is_in_place = array.fields().get(index).is_some_and(|found| found.name() == field.name());
            let by_name = || array.fields().iter().map(|found| found.name()).zip(0..).collect::<HashMap<_, usize>>();
            let index =
                if is_in_place { Some(index) } else { indexes.get_or_insert_with(by_name).get(field.name()).copied() };
            let column = match index.and_then(|index| unused.get_mut(index)?.take()) {
                Some((found, column)) => self.array(column, found, field.data_type(), &path)?,
                None if self.allows_missing && field.metadata().contains_key(COLUMN_DEFAULT) => {
                    defaults(field, array.len())?
                }
                None if self.allows_missing && field.is_nullable() => new_null_array(field.data_type(), array.len()),
                None => {
                    return Err(self.mismatch(
                        format!("the table requires column {}; add it to the batch", quoted(&path)),
                        array,
                        wanted,
                        prefix,
                    ));
                }
            };
            check_nulls(&column, field, Some(array), &path)?;
            columns.push(column);
        }
        let Some((extra, _)) = unused.into_iter().flatten().find(|(field, _)| !self.skips(field)) else {
            return Ok(columns);
        };
        let why = format!(
            "the batch has an extra column {}; {}",
            quoted(&format!("{prefix}{}", extra.name())),
            UnknownFields::REMEDY
        );
        Err(self.mismatch_of_extra(why, array, wanted, prefix))
    }

    /// Whether to drop a field that has no column. Under `Add`, a field of only nulls has no type to add a column with.
    fn skips(self, field: &Field) -> bool {
        match self.unknown_fields {
            Some(UnknownFields::Ignore) => true,
            Some(UnknownFields::Add) => field.data_type().is_null(),
            // Such a column comes from a `name=value` directory in the path that the program gave its source.
            _ => Origin::of(field) == Some(Origin::ParentDirectory),
        }
    }

    fn mismatch_of_extra(self, why: String, array: &StructArray, wanted: &Fields, prefix: &str) -> Cause {
        if self.unknown_fields == Some(UnknownFields::Reject) {
            invalid_record(why)
        } else {
            self.mismatch(why, array, wanted, prefix)
        }
    }

    /// `why` is the message for a table.
    fn mismatch(self, why: String, array: &StructArray, wanted: &Fields, prefix: &str) -> Cause {
        if self.unknown_fields.is_some() {
            return misconfigured(why);
        }
        let names = |fields: &Fields| listed(fields.iter().map(|field| format!("{prefix}{}", field.name())));
        misconfigured(format!(
            "the batch has columns {} but the Parquet schema has {}; use the same names",
            names(array.fields()),
            names(wanted)
        ))
    }

    fn array(self, array: &ArrayRef, found: &Field, wanted: &DataType, path: &str) -> Result<ArrayRef, Cause> {
        use DataType::{Dictionary, Map, Struct};

        let invalid = |error| invalid_value(path, error);
        match (array.data_type(), wanted) {
            (own, _) if own == wanted && !has_decimals(own) => Ok(array.clone()),
            // The type of an empty column is often a guess of the program that wrote it.
            (own, _)
                if own.is_null()
                    || (!own.is_nested() && !array.is_empty() && array.logical_null_count() == array.len()) =>
            {
                Ok(new_null_array(wanted, array.len()))
            }
            (Dictionary(_, own), Dictionary(_, values)) if own == values => convert(array, wanted, path),
            (Dictionary(_, values), _) => self.array(&convert(array, values, path)?, found, wanted, path),
            (_, Dictionary(_, values)) => convert(&self.array(array, found, values, path)?, wanted, path),
            (Struct(_), Struct(fields)) => {
                let columns = self.by_name(array.as_struct(), fields, &format!("{path}."))?;
                let cast =
                    StructArray::try_new_with_length(fields.clone(), columns, array.nulls().cloned(), array.len());
                Ok(Arc::new(cast.map_err(invalid)?))
            }
            (own, _) if let Some((own, item)) = item_of(own).zip(item_of(wanted)) => {
                let list = compact(&convert(array, &DataType::List(own.clone()), path)?)?;
                let (_, offsets, values, nulls) = list.as_list::<i32>().clone().into_parts();
                let values = self.array(&values, own, item.data_type(), path)?;
                // A null list of fixed size has items too, and they may be null.
                let is_fixed = matches!(wanted, DataType::FixedSizeList(..)) && array.null_count() > 0;
                let item = Arc::new(Field::clone(item).with_nullable(item.is_nullable() || is_fixed));
                check_nulls(&values, &item, None, path)?;
                let list: ArrayRef = Arc::new(ListArray::try_new(item, offsets, values, nulls).map_err(invalid)?);
                convert(&list, wanted, path)
            }
            // Libraries name a map's key and value differently, so they are matched by position.
            (Map(..), Map(entry, sorted)) if let Struct(pair) = entry.data_type() => {
                let (_, offsets, entries, nulls, _) = compact(array)?.as_map().clone().into_parts();
                let mut columns = Vec::new();
                for ((own, column), field) in entries.fields().iter().zip(entries.columns()).zip(pair) {
                    let path = format!("{path}.{}", field.name());
                    let column = self.array(column, own, field.data_type(), &path)?;
                    check_nulls(&column, field, None, &path)?;
                    columns.push(column);
                }
                let entries = StructArray::try_new(pair.clone(), columns, None).map_err(invalid)?;
                Ok(Arc::new(MapArray::try_new(entry.clone(), offsets, entries, nulls, *sorted).map_err(invalid)?))
            }
            (own, _) => leaves::cast(array, found, wanted, path).unwrap_or_else(|| {
                let place = if self.unknown_fields.is_some() { "the table" } else { "the Parquet schema" };
                Err(misconfigured(format!(
                    "column {} is {} but {place} has {}; convert it before writing",
                    quoted(path),
                    excerpt(own),
                    excerpt(wanted)
                )))
            }),
        }
    }
}

pub(crate) fn item_of(kind: &DataType) -> Option<&FieldRef> {
    use DataType::{FixedSizeList, LargeList, LargeListView, List, ListView};

    match kind {
        List(item) | LargeList(item) | FixedSizeList(item, _) | ListView(item) | LargeListView(item) => Some(item),
        _ => None,
    }
}

/// Arrow does not enforce a decimal's precision, and Parquet would truncate the value.
fn has_decimals(kind: &DataType) -> bool {
    match kind {
        DataType::Struct(fields) => fields.iter().any(|field| has_decimals(field.data_type())),
        DataType::Map(entry, _) => has_decimals(entry.data_type()),
        _ => {
            matches!(kind, DataType::Decimal128(..)) || item_of(kind).is_some_and(|item| has_decimals(item.data_type()))
        }
    }
}

fn check_nulls(column: &ArrayRef, field: &Field, parent: Option<&StructArray>, path: &str) -> Result<(), Cause> {
    if !field.is_nullable()
        && let Some(nulls) = column.logical_nulls().filter(|nulls| nulls.null_count() > 0)
        && !parent.and_then(Array::nulls).is_some_and(|parent| parent.contains(&nulls))
    {
        return Err(invalid_record(format!(
            "column {} contains a null; provide a value, or make the column nullable",
            quoted(path)
        )));
    }
    Ok(())
}

fn defaults(field: &FieldRef, rows: usize) -> Result<ArrayRef, Cause> {
    let schema = Arc::new(Schema::new(vec![field.clone()]));
    let one = to_record_batch(&schema, &[serde_json::Map::new()]).map_err(misconfigured)?;
    take(one.column(0), &UInt32Array::from(vec![0; rows]), None).map_err(misconfigured)
}

/// A sliced list or map still holds the values of other rows, which must not be validated.
fn compact(array: &ArrayRef) -> Result<ArrayRef, Cause> {
    concat(&[array, &array.slice(0, 0)]).map_err(misconfigured)
}

/// Arrow's own cast, which fails on overflow but may round.
fn convert(array: &ArrayRef, to: &DataType, path: &str) -> Result<ArrayRef, Cause> {
    let strict = CastOptions { safe: false, ..CastOptions::default() };
    cast_with_options(array, to, &strict).map_err(|error| invalid_value(path, error))
}

fn invalid_value(path: &str, error: impl Display) -> Cause {
    invalid_record(format!(
        "a value does not fit column {}: {}; correct it or change the column",
        quoted(path),
        excerpt(error)
    ))
}
