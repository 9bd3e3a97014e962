//! Parquet output. Columns are text, unless their types are inferred or declared. For CSV and JSON input, a run has
//! these steps:
//!
//! 1. Read the schema of the committed output (`committed.rs`).
//! 2. *Survey* the unread input: scan it for its columns and values (`survey.rs`, `values.rs`).
//! 3. Add and widen columns to fit (`output.rs`, `schema.rs`, `types.rs`).
//! 4. Read the input again, and convert it to that schema (`convert.rs`).

mod committed;
mod convert;
mod output;
mod schema;
mod survey;
mod types;
mod values;

use std::sync::Arc;

use anyhow::{Result, ensure};
use ratified::{
    CheckpointHint, RecordSize,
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
use crate::{
    destination::{Destination, plain},
    input::{Load, Scope},
    kinds::Kind,
    plan::is_url,
    run::{Outcome, Run},
};

pub(crate) fn without_columns() -> Parquet<RecordBatch> {
    Parquet::batches(Arc::new(Schema::new(vec![Field::new("none", DataType::Utf8, false)])))
}

pub(crate) fn sink(
    destination: &Destination,
    format: impl Format<RecordBatch>,
) -> Result<ObjectStoreSink<RecordBatch>> {
    #[cfg(feature = "s3")]
    if let Some(bucket) = &destination.bucket {
        return bucket.sink("", "parquet", format);
    }
    Ok(ObjectStoreSink::local(&destination.path, "parquet".parse()?, format).build()?)
}

pub(crate) async fn load(run: Run<'_>, load: &Load) -> Result<Outcome> {
    let Run { args, destination } = run;
    if load.kind == Some(Kind::Parquet) {
        ensure!(args.column_type.is_empty(), "Parquet input keeps its types; omit --column-type");
        let format =
            schema_of_input(run, load)?.map_or_else(without_columns, |schema| Parquet::batches(Arc::new(schema)));
        return run
            .job(load, Job::named(&load.job).source(run.parquet_files(load)).sink(sink(destination, format)?))
            .await;
    }
    let is_json = run.is_json(load).await?;
    let output = Arc::new(Output::new(destination.clone(), Flags::parse(args.infer_types, &args.column_type)?));
    let surveyed = args.input.files(load, is_json, || ToFindings(output.clone()));
    let files =
        args.input.files(load, is_json, || ToColumns(output.clone())).survey(surveyed, ColumnSurvey(output.clone()));
    let format = LateParquet { output: output.clone(), undecided: without_columns() };
    let (code, rows) = run.text(load, files, sink(destination, format)?).await?;
    if rows > 0 {
        output.finish()?;
    }
    Ok((code, rows))
}

/// Returns the columns of all Parquet inputs, each with the first type found. For a bucket, it reads only the first
/// object.
fn schema_of_input(run: Run<'_>, load: &Load) -> Result<Option<Schema>> {
    let names: Vec<_> = match &load.scope {
        Scope::Directory { excluded, .. } => run
            .args
            .input
            .list(&load.path)?
            .into_iter()
            .map(|(name, _)| name)
            .filter(|name| !excluded.contains(name))
            .collect(),
        Scope::Named(names) => names.iter().cloned().collect(),
        Scope::File => Vec::new(),
    };
    if names.is_empty() {
        return Ok(None);
    }
    let mut fields = run.parquet_files(load).schema().map_err(plain)?.fields().to_vec();
    // Skip a damaged file here. The job reports it when it reaches it.
    let local = names.into_iter().filter(|_| !is_url(&load.path));
    for schema in local.filter_map(|name| ParquetSource::new(&load.path).only([name]).schema().ok()) {
        let new: Vec<_> =
            schema.fields().iter().filter(|new| fields.iter().all(|old| old.name() != new.name())).collect();
        fields.extend(new.into_iter().cloned());
    }
    Ok(Some(Schema::new(fields.iter().map(|field| Field::clone(field).with_nullable(true)).collect::<Vec<_>>())))
}

/// A Parquet format whose schema is decided after the sink is built, but before the sink receives a row.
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
