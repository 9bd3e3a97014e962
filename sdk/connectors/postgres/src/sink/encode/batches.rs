//! Writes the rows of an Arrow batch by the rules for serde records.

use ratified_object_store::{
    arrow::{array::RecordBatch, schema::DataType},
    spi::{ArrowValue, Origin, data_bytes},
};
use ratified_runtime::{RecordSize, author::UnknownFields};

use super::{Batches, Format, Mapping, fields::Fields, value::Problem};
use crate::sink::columns::Kind;

impl Mapping<RecordBatch> {
    pub(in crate::sink) fn of_batches() -> Self {
        let size = |batch: &RecordBatch| RecordSize::new(batch.num_rows() as u64, data_bytes(batch));
        Self {
            batches: Some(Batches { rows: RecordBatch::num_rows, size }),
            ..Self::new(Format::ByName(fill), |_| None)
        }
    }
}

fn fill(batch: &RecordBatch, row: usize, fields: &mut Fields) -> Result<(), Problem> {
    for (field, array) in batch.schema_ref().fields().iter().zip(batch.columns()) {
        let name = field.name();
        let kind = array.data_type();
        let is_plain = (kind.is_primitive() && !kind.is_floating()) || kind.is_string() || *kind == DataType::Boolean;
        let column = || fields.kind(name.as_bytes());
        let is_optional =
            Origin::of(field) == Some(Origin::ParentDirectory) && fields.unknown_fields != UnknownFields::Add;
        if is_optional && column().is_none() {
            continue;
        }
        let column = if is_plain { None } else { column() };
        // pandas turns an integer column with gaps into floats.
        let value = ArrowValue::new(array.as_ref(), row, column != Some(Kind::Bytes))
            .with_whole_floats(column == Some(Kind::Integer));
        match value.as_str() {
            // A JSON column takes a `str` as its JSON text.
            Some(text) => fields.add(name.as_bytes(), text)?,
            None => fields.add(name.as_bytes(), &value)?,
        }
    }
    Ok(())
}
