//! Parquet output. Columns are text, unless their types are inferred or declared.

mod committed;
mod convert;
mod output;
mod schema;
mod survey;
mod types;
mod values;

use std::sync::Arc;

use anyhow::Result;
use ratified::{
    CheckpointHint, RecordSize,
    job::FileSource,
    object_store::{
        Encoder, Format,
        arrow::{
            array::RecordBatch,
            schema::{DataType, Field, Schema},
        },
    },
    prelude::*,
};

use self::{
    convert::ToColumns,
    output::{ColumnSurvey, Output},
    schema::Flags,
    survey::ToFindings,
};
use crate::Args;

pub(crate) struct ParquetJob {
    pub(crate) files: FileSource<RecordBatch>,
    pub(crate) sink: ObjectStoreSink<RecordBatch>,
    pub(crate) output: Arc<Output>,
}

pub(crate) fn prepare(args: &Args, is_json: bool) -> Result<ParquetJob> {
    let flags = Flags::parse(args.infer_types, &args.column_type)?;
    let output = Arc::new(Output::new(args.output_dir.clone(), flags));
    let surveyed = args.input.files(is_json, ToFindings(output.clone()));
    let files = args.input.files(is_json, ToColumns(output.clone())).survey(surveyed, ColumnSurvey(output.clone()));
    let undecided = Parquet::batches(Arc::new(Schema::new(vec![Field::new("none", DataType::Utf8, false)])));
    let format = LateParquet { output: output.clone(), undecided };
    let sink = ObjectStoreSink::local(&args.output_dir, "parquet".parse()?, format).build()?;
    Ok(ParquetJob { files, sink, output })
}

/// Parquet files whose schema is decided after the sink has been built, and before it receives a row.
struct LateParquet {
    output: Arc<Output>,
    undecided: Parquet<RecordBatch>,
}

impl Format<RecordBatch> for LateParquet {
    fn extension(&self) -> &str {
        self.undecided.extension()
    }

    fn content_type(&self) -> &str {
        self.undecided.content_type()
    }

    fn encoder(&self) -> Result<Box<dyn Encoder<RecordBatch>>, Cause> {
        let decided = self.output.decided().filter(|columns| !columns.schema.columns.is_empty());
        decided.map_or_else(|| self.undecided.encoder(), |columns| columns.parquet.encoder())
    }

    fn borrowed_rows(&self) -> usize {
        self.undecided.borrowed_rows()
    }

    fn checkpoint_hint(&self) -> CheckpointHint {
        self.undecided.checkpoint_hint()
    }

    fn record_size(&self, batch: &RecordBatch) -> Option<RecordSize> {
        self.undecided.record_size(batch)
    }
}
