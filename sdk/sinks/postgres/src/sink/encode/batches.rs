//! Writes the rows of an Arrow batch by the rules for serde records.

use ratified_object_store::arrow::{ArrowValue, array::RecordBatch, data_bytes, schema::DataType};
use ratified_runtime::RecordSize;

use super::{Format, Mapping, fields::Fields, value::Problem};
use crate::sink::columns::Kind;

impl Mapping<RecordBatch> {
    pub(in crate::sink) fn of_batches() -> Self {
        let size = |batch: &RecordBatch| RecordSize::new(batch.num_rows() as u64, data_bytes(batch));
        Self {
            format: Format::ByName(fill),
            route: None,
            is_delete: None,
            batches: Some((RecordBatch::num_rows, size)),
        }
    }
}

fn fill(batch: &RecordBatch, row: usize, fields: &mut Fields) -> Result<(), Problem> {
    for (field, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        let name = field.name();
        let is_binary =
            |fields: &Fields| fields.columns.iter().any(|column| column.kind == Kind::Bytes && column.name == *name);
        let kind = array.data_type();
        let lacks_bytes = kind.is_primitive() || kind.is_string() || *kind == DataType::Boolean;
        let value = ArrowValue::new(array.as_ref(), row, lacks_bytes || !is_binary(fields));
        match value.as_str() {
            // A JSON column takes a `str` as its JSON text.
            Some(text) => fields.add(name.as_bytes(), text)?,
            None => fields.add(name.as_bytes(), &value)?,
        }
    }
    Ok(())
}
