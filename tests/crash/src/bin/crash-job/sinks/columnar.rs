//! Arrow batches from a CSV file to Parquet.

use std::sync::Arc;

use ratified::{
    BoxError,
    job::{CsvSource, Job},
};
use ratified_crash::job::{LETTERS, OUT, Workload};
use ratified_object_store::{
    IntoBatches as _, ObjectStoreSink, Parquet,
    arrow::schema::{DataType, Field, Schema},
};

/// The source reads an empty value as null, which the sink's column does not allow.
pub(super) async fn run(job: &Workload) -> Result<(), BoxError> {
    let schema = |is_nullable| {
        Arc::new(Schema::new(vec![
            Field::new("n", DataType::UInt64, false),
            Field::new("value", DataType::Float64, is_nullable),
        ]))
    };
    let source = CsvSource::new(job.spec.dir.join("in.csv")).batches(schema(true));
    let pass = job.steps(OUT);
    let sink = ObjectStoreSink::local(&job.spec.dir, "rows".parse()?, Parquet::batches(schema(false))).prefix(OUT);
    let sink = sink.on_step(move |step| {
        pass(&step);
        Ok(())
    });
    job.finish_named(
        Job::named(&job.spec.name).source(source).sink(job.instrument(OUT, sink.build()?)),
        job.files(LETTERS)?,
    )
    .await
}
