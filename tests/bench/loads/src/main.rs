//! The jobs that `compare-loads` measures: `load RECORDS SHAPE FILE [append|upsert DATABASE_URL]`.
//!
//! RECORDS is `strings`, `shared`, `batches`, or for many files `directory` or `bucket`.
//! Without a database, Parquet files go to `out` in the working directory.

mod shapes;

use anyhow::{Result, bail};
use ratified::{
    TwoPhaseSink,
    job::{FileSource, IntoSink, JobSource},
    object_store::arrow::{array::RecordBatch, schema::SchemaRef, schema_with},
    postgres::PostgresSinkBuilder,
    prelude::*,
};

use self::shapes::{Event, Payment, Purchase, Shape, Wide};

#[tokio::main]
async fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().skip(1).collect();
    let args: Vec<_> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["strings", "payments", file] => structs::<Payment<String>>(file).await,
        ["strings", "events", file] => {
            to_parquet(FileSource::from(JsonLinesSource::<Event>::new(file)), Parquet::from_type()?).await
        }
        ["shared", "payments", file] => structs::<Payment<SharedText>>(file).await,
        ["shared", "grocery", file] => structs::<Purchase<SharedText>>(file).await,
        ["shared", "wide", file] => structs::<Wide<SharedText>>(file).await,
        ["batches", shape, file] => {
            to_parquet(CsvSource::new(file).batches(schema(shape)?), Parquet::batches(schema(shape)?)).await
        }
        ["directory", shape, glob] => to_parquet(directory(shape, glob)?, Parquet::batches(schema(shape)?)).await,
        ["bucket", shape, url] => to_parquet(directory(shape, url)?.s3(), Parquet::batches(schema(shape)?)).await,
        ["shared", "payments", file, mode, url] => {
            let sink = PostgresSink::<Payment<SharedText>>::table(&Database::new(url)?, "loaded");
            run(FileSource::from(CsvSource::new(file)), keyed(sink, mode)).await
        }
        ["batches", shape, file, mode, url] => {
            let sink = PostgresSink::batches(&Database::new(url)?, "loaded");
            run(CsvSource::new(file).batches(schema(shape)?), keyed(sink, mode)).await
        }
        _ => bail!("run this through compare-loads"),
    }
}

fn schema(shape: &str) -> Result<SchemaRef> {
    fn of<T: Shape>() -> Result<SchemaRef> {
        Ok(schema_with::<T>(&T::declared())?)
    }
    match shape {
        "payments" => of::<Payment<SharedText>>(),
        "grocery" => of::<Purchase<SharedText>>(),
        _ => of::<Wide<SharedText>>(),
    }
}

fn directory(shape: &str, glob: &str) -> Result<DirectorySource<RecordBatch>> {
    Ok(DirectorySource::new(CsvSource::new(glob).batches(schema(shape)?)))
}

fn keyed<R>(sink: PostgresSinkBuilder<R>, mode: &str) -> PostgresSinkBuilder<R> {
    if mode == "upsert" { sink.upsert(["id"]) } else { sink }
}

async fn structs<T: Shape>(file: &str) -> Result<()> {
    to_parquet(FileSource::from(CsvSource::<T>::new(file)), Parquet::from_type_with(&T::declared())?).await
}

async fn to_parquet<R: Send + 'static>(source: impl JobSource<Value = R>, format: Parquet<R>) -> Result<()> {
    run(source, ObjectStoreSink::local(".", "out".parse()?, format)).await
}

async fn run<R: Send + 'static>(
    source: impl JobSource<Value = R>,
    sink: impl IntoSink<Sink: TwoPhaseSink<Record = R>>,
) -> Result<()> {
    let job = Job::named("load").source(source).sink(sink).dead_letters(FileSink::json("rejects"));
    println!("{}", job.state_dir("state").run().await?);
    Ok(())
}
