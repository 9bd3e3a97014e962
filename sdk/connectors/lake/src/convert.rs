//! Converts a sink's records to batches of the table's schema.

use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_schema::{Schema, SchemaRef};
use ratified_object_store::spi::{cast_batch, to_table_batch};
use ratified_runtime::{
    ErrorScope, SinkError,
    author::UnknownFields,
    spi::{Shape, has_fixed_fields},
};
use serde::Serialize;

use crate::{settings::Settings, unknown::Unknown};

type ToBatches<R> = fn(&SchemaRef, &Settings, &[R]) -> Result<Vec<RecordBatch>, SinkError>;

/// The functions that depend on the record type.
pub(crate) struct Converter<R> {
    pub(crate) to_batches: ToBatches<R>,
    note_unknown: fn(&R, &Schema, &mut Unknown),
    /// Shows a record in a dead letter.
    pub(crate) content: fn(&R) -> Option<Vec<u8>>,
    /// Whether the fields come from the record's type, as in a struct, so that a sample stands for all records.
    has_fixed_fields: fn(&R) -> bool,
    /// Whether each record becomes one batch instead of one row.
    pub(crate) is_batch: bool,
}

impl<R> Clone for Converter<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for Converter<R> {}

impl<R: Serialize> Converter<R> {
    pub(crate) fn of_records() -> Self {
        Self {
            to_batches: |schema, settings, records| {
                let policy = settings.unknown_fields;
                let convert = |schema: &SchemaRef| to_table_batch(schema, records, policy).map_err(SinkError::Rejected);
                // A type that the program has declared gives a value its meaning, such as the unit of an integer time.
                let declared = settings.declared().apply(schema.fields())?;
                if declared == *schema.fields() {
                    return Ok(vec![convert(schema)?]);
                }
                let batch = convert(&Arc::new(Schema::new(declared)))?;
                Ok(vec![cast_batch(&batch, schema, policy).map_err(SinkError::Rejected)?])
            },
            note_unknown: |record, table, unknown| unknown.add_record(Shape::of(record), table.fields()),
            content: ratified_runtime::author::json_content,
            has_fixed_fields: |record| has_fixed_fields(record),
            is_batch: false,
        }
    }
}

impl Converter<RecordBatch> {
    pub(crate) fn of_batches() -> Self {
        Self {
            to_batches: |schema, settings, batches| {
                let policy = settings.unknown_fields;
                let cast = |(index, batch)| {
                    cast_batch(batch, schema, policy).map_err(|cause| SinkError::Rejected(cause).at_record(index))
                };
                batches.iter().enumerate().map(cast).collect()
            },
            note_unknown: |batch, table, unknown| unknown.add_batch(batch.schema_ref().fields(), table.fields()),
            content: |_| None,
            has_fixed_fields: |_| false,
            is_batch: true,
        }
    }
}

impl<R> Converter<R> {
    /// Fails if these records show that their type does not fit the table.
    pub(crate) fn check_type(self, table: &SchemaRef, settings: &Settings, sample: &[R]) -> Result<(), SinkError> {
        if settings.unknown_fields == UnknownFields::Add || !sample.iter().all(self.has_fixed_fields) {
            return Ok(());
        }
        match (self.to_batches)(table, settings, sample) {
            Err(error) if error.scope() == ErrorScope::Sink => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) fn unknown(self, table: &Schema, records: &[R]) -> Unknown {
        let mut unknown = Unknown::default();
        records.iter().for_each(|record| (self.note_unknown)(record, table, &mut unknown));
        unknown
    }
}
