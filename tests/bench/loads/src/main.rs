//! The jobs that `compare-loads` measures: `load RECORDS SHAPE FILE [append|upsert DATABASE_URL]`.
//!
//! RECORDS is `strings`, `shared`, `batches`, `distinct`, or for many files `directory` or `bucket`.
//! `diskless` and `follow` take a second bucket for the output and the state. Without a database, Parquet files go to `out` in the working directory.

mod shapes;

use std::collections::HashSet;

use anyhow::{Result, bail};
use ratified::{
    TwoPhaseSink,
    job::{FileSource, IntoSink, JobSource},
    object_store::{
        arrow::{array::RecordBatch, schema::SchemaRef, schema_with},
        s3_from_env,
    },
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
        ["distinct", "events", file] => distinct(file).await,
        ["shared", "payments", file] => structs::<Payment<SharedText>>(file).await,
        ["shared", "grocery", file] => structs::<Purchase<SharedText>>(file).await,
        ["shared", "wide", file] => structs::<Wide<SharedText>>(file).await,
        ["batches", shape, file] => {
            to_parquet(CsvSource::new(file).batches(schema(shape)?), Parquet::batches(schema(shape)?)).await
        }
        ["directory", shape, glob] => {
            to_parquet(directory(shape, glob, false)?, Parquet::batches(schema(shape)?)).await
        }
        ["bucket", shape, url] => {
            to_parquet(directory(shape, url, false)?.s3(), Parquet::batches(schema(shape)?)).await
        }
        [mode @ ("diskless" | "follow"), shape, url, out] => {
            let sink =
                ObjectStoreSink::multipart(s3_from_env(out).await?, "out".parse()?, Parquet::batches(schema(shape)?));
            let job = Job::named("load").source(directory(shape, url, mode == "follow")?.s3()).sink(sink);
            println!("{}", job.state_in_destination().run().await?);
            Ok(())
        }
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

fn directory(shape: &str, glob: &str, follows: bool) -> Result<DirectorySource<RecordBatch>> {
    Ok(DirectorySource::new(CsvSource::new(glob).follow(follows).batches(schema(shape)?)))
}

fn keyed<R>(sink: PostgresSinkBuilder<R>, mode: &str) -> PostgresSinkBuilder<R> {
    if mode == "upsert" { sink.upsert(["id"]) } else { sink }
}

async fn structs<T: Shape>(file: &str) -> Result<()> {
    to_parquet(FileSource::from(CsvSource::<T>::new(file)), Parquet::from_type_with(&T::declared())?).await
}

/// Keeps the first event of each UUID.
async fn distinct(file: &str) -> Result<()> {
    let state = State::<HashSet<String>>::version(1).max_bytes(1 << 30);
    let job = Job::named("load").source(JsonLinesSource::<Event>::new(file)).stateful(state, |seen, event, emit| {
        if seen.insert(event.uuid.clone()) {
            emit.push(event);
        }
        Ok(())
    });
    let job = job.sink(ObjectStoreSink::local(".", "out".parse()?, Parquet::from_type()?));
    println!("{}", job.dead_letters(FileSink::json("rejects")).state_dir("state").run().await?);
    Ok(())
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
