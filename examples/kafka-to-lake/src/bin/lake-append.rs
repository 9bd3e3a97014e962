//! The program that the benchmark `compare-lake` measures.

use std::{fs::File, io, path::PathBuf, time::Instant};

use anyhow::Result;
use clap::Parser;
use ratified::{
    CoordinatorApi, JobSinkBuilder,
    delta::{
        DeltaSink, LakeSink, TableFormat,
        arrow::{
            array::{RecordBatch, RecordBatchReader},
            parquet::arrow::arrow_reader::ParquetRecordBatchReader,
        },
    },
    iceberg::{IcebergSink, IcebergTable},
    pending::FileStore,
};

const BATCH_ROWS: usize = 10_000;

/// Appends a Parquet file to a new table in commits of a fixed size.
#[derive(Parser)]
struct Args {
    /// The URL of an Iceberg catalog, or an empty string for Delta Lake
    catalog: String,
    /// The Iceberg table's name, or the Delta table's directory
    table: String,
    input: PathBuf,
    commit_rows: usize,
    #[arg(long)]
    coordinator: String,
    /// A client name that the coordinator does not know
    #[arg(long)]
    client: String,
    #[arg(long)]
    partition_by: Option<String>,
    #[arg(long)]
    memory_mib: Option<usize>,
    /// Create the Iceberg table with manifest merging enabled
    #[arg(long)]
    merge_manifests: bool,
    /// Read a line before each commit, and print the milliseconds until it is visible
    #[arg(long)]
    stepwise: bool,
}

#[tokio::main]
async fn main() -> Result<()> {
    let args = Args::parse();
    if args.catalog.is_empty() {
        append(DeltaSink::batches(args.table.as_str()), &args).await
    } else {
        let table = IcebergTable::rest(&args.catalog, &args.table);
        let table = table.table_property("commit.manifest-merge.enabled", args.merge_manifests.to_string());
        append(IcebergSink::batches(table), &args).await
    }
}

async fn append(sink: LakeSink<impl TableFormat, RecordBatch>, args: &Args) -> Result<()> {
    let batches = ParquetRecordBatchReader::try_new(File::open(&args.input)?, BATCH_ROWS.min(args.commit_rows))?;
    let mut sink = sink.create_table_with(batches.schema()).partition_by(&args.partition_by);
    if let Some(mib) = args.memory_mib {
        sink = sink.memory_bytes(mib << 20);
    }
    let mut job = JobSinkBuilder::new(sink, CoordinatorApi::new(&args.coordinator)?)
        .pending(FileStore::new(format!("{}.pending", args.client)))
        .batch_records(1)
        .first_start(true)
        .open(args.client.parse()?)
        .await?;
    let mut rows = 0;
    let mut committed = 0;
    for batch in batches {
        let batch = batch?;
        rows += batch.num_rows();
        job.write(batch).await?;
        if rows - committed < args.commit_rows {
            continue;
        }
        if args.stepwise {
            io::stdin().read_line(&mut String::new())?;
        }
        let start = Instant::now();
        job.commit(&rows.to_be_bytes()).await?;
        committed = rows;
        if args.stepwise {
            job.flush_commits().await?;
            println!("{}", start.elapsed().as_secs_f64() * 1e3);
        }
    }
    job.commit(&rows.to_be_bytes()).await?;
    job.flush_commits().await?;
    Ok(job.close().await?)
}
