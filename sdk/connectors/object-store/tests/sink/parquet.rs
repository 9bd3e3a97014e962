//! The object store sink passes the testkit with Parquet files: in memory, in a local directory and in SeaweedFS.
#![cfg(feature = "parquet")]
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use crate::support;

use std::{
    fmt::Write,
    fs::File,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use async_trait::async_trait;
use ratified::{
    Cause,
    job::{Read, Relocate, Source as _},
    testkit::HarnessError,
};
use ratified_object_store::{
    ObjectStoreSink, Parquet, ParquetSource,
    arrow::{
        array::{ArrayRef, RecordBatch, UInt64Array, cast::AsArray, types::UInt64Type},
        parquet::arrow::{ArrowWriter, arrow_reader::ParquetRecordBatchReaderBuilder},
        schema::{DataType, Field, Schema},
    },
    committed_objects,
    spi::{ObjectStep, ParquetTuning as _},
    store::{
        ObjectStore, ObjectStoreExt,
        aws::{AmazonS3, AmazonS3Builder},
        local::LocalFileSystem,
        memory::InMemory,
    },
};
use ratified_runtime::author::Partition;
use ratified_servers::SeaweedFs;
use support::contract::{DiskSpace, Place, Setup, passes_the_testkit};

const BUCKET: &str = "lake";

/// Row groups of 100 numbers, so that a large transaction has many.
fn numbers() -> Parquet<u64> {
    let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::UInt64, false)]));
    let of_schema = schema.clone();
    let format = Parquet::new(schema, move |numbers: &[u64]| {
        let column: ArrayRef = Arc::new(UInt64Array::from(numbers.to_vec()));
        RecordBatch::try_new(of_schema.clone(), vec![column]).map_err(Cause::new)
    });
    format.batch_rows(100).row_group_bytes(1)
}

fn bucket(address: SocketAddr) -> AmazonS3 {
    let builder = AmazonS3Builder::new().with_endpoint(format!("http://{address}")).with_allow_http(true);
    let builder = builder.with_bucket_name(BUCKET).with_region("us-east-1");
    builder.with_access_key_id("tester").with_secret_access_key("secret").build().unwrap()
}

enum Objects {
    /// One shared store. Each test location has its own prefix.
    Memory(InMemory),
    Local,
    S3(SocketAddr),
}

fn prefix(at: &Place) -> String {
    format!("place/{}", at.number)
}

#[async_trait]
impl Setup for Objects {
    type Sink = ObjectStoreSink<u64>;

    fn sink(&self, at: &Place, disk_space: DiskSpace) -> ObjectStoreSink<u64> {
        let target = "numbers".parse().unwrap();
        let builder = match self {
            Self::Memory(store) => ObjectStoreSink::multipart(store.clone(), target, numbers()),
            Self::Local => ObjectStoreSink::local(at.dir.path(), target, numbers()),
            Self::S3(address) => ObjectStoreSink::multipart(bucket(*address), target, numbers()),
        };
        let full = move |step: &ObjectStep<'_>| match step {
            ObjectStep::PutPart { .. } => disk_space.check(),
            _ => Ok(()),
        };
        // One partition keeps the order that the testkit expects.
        let builder = builder.partition_by(|_| Partition::new("page", "../ä b%2F").and_null("day"));
        builder.prefix(&prefix(at)).file_bytes(10_000).on_step(full).build().unwrap()
    }

    async fn visible(&self, at: &Place) -> Result<String, HarnessError> {
        let store: Box<dyn ObjectStore> = match self {
            Self::Memory(store) => Box::new(store.clone()),
            Self::Local => Box::new(LocalFileSystem::new_with_prefix(at.dir.path())?),
            Self::S3(address) => Box::new(bucket(*address)),
        };
        let mut lines = String::new();
        for object in committed_objects(&store, &prefix(at), &"numbers".parse()?).await? {
            let content = store.get(&object.location).await?.bytes().await?;
            for batch in ParquetRecordBatchReaderBuilder::try_new(content)?.build()? {
                for number in batch?.column(0).as_primitive::<UInt64Type>().values() {
                    writeln!(lines, "{number}")?;
                }
            }
        }
        Ok(lines)
    }

    fn large_records(&self) -> u64 {
        10_000
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parquet_in_memory_passes_the_testkit() {
    passes_the_testkit(Objects::Memory(InMemory::new())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parquet_in_a_local_directory_passes_the_testkit() {
    passes_the_testkit(Objects::Local).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn parquet_in_seaweedfs_passes_the_testkit() {
    let server = SeaweedFs::start();
    server.make_bucket(BUCKET);
    passes_the_testkit(Objects::S3(server.address())).await;
}

#[tokio::test]
async fn a_seek_by_time_replaces_a_position_whose_files_are_gone() {
    let dir = tempfile::tempdir().unwrap();
    let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
    for number in [10, 30] {
        let column: ArrayRef = Arc::new(UInt64Array::from(vec![number]));
        let batch = RecordBatch::try_from_iter([("n", column)]).unwrap();
        let file = File::create(dir.path().join(format!("{number}.parquet"))).unwrap();
        let mut writer = ArrowWriter::try_new(file, batch.schema(), None).unwrap();
        writer.write(&batch).unwrap();
        writer.into_inner().unwrap().set_modified(at(number)).unwrap();
    }
    let old = serde_json::from_str(r#"{"version":1,"files":2,"checksum":0,"rows":1}"#).unwrap();
    let mut source = ParquetSource::new(dir.path());
    let error = source.seek(Some(&old)).await.unwrap_err().to_string();
    assert!(error.contains("`seek --to TIME`"), "{error}");
    let moved = source.relocate(&Relocate::Time(at(20)), Some(&old)).await.unwrap().unwrap();
    source.seek(moved.position.as_ref()).await.unwrap();
    let mut numbers: Vec<u64> = Vec::new();
    loop {
        match source.read(10).await.unwrap() {
            Read::Records(records) => {
                for record in records {
                    numbers.extend(record.batch().column(0).as_primitive::<UInt64Type>().values());
                }
            }
            Read::Idle => tokio::task::yield_now().await,
            Read::End => break,
        }
    }
    assert_eq!(numbers, [30]);
}
