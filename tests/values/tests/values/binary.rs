//! The ways from Rust's bytes to a binary column of a Parquet file.

use std::{ffi::CString, fs};

use ratified::{object_store::arrow::schema::DataType, prelude::*};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::rejected_batches::python;

#[derive(Debug, Clone, Deserialize, Serialize)]
struct Message {
    declared: Option<Vec<u8>>,
    digest: [u8; 2],
    /// It serializes as bytes, like a field with `serde_bytes`.
    marked: CString,
    undeclared: Vec<u8>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declared_bytes_are_binary_and_others_stay_a_list() {
    let dir = TempDir::new().unwrap();
    let out = dir.path().join("out");
    fs::create_dir(&out).unwrap();
    let message =
        Message { declared: Some(vec![0, 255]), digest: [1, 2], marked: c"a".to_owned(), undeclared: vec![0, 255] };
    let declared = [("declared", DataType::Binary), ("digest", DataType::FixedSizeBinary(2))];
    let sink =
        ObjectStoreSink::local(out, "rows".parse().unwrap(), Parquet::<Message>::from_type_with(&declared).unwrap());
    let job = Job::named("bytes").source(MemorySource::new([message])).sink(sink);
    job.state_dir(dir.path().join("state")).run().await.unwrap();
    let read = "import os, pyarrow.parquet as pq\n\
                print(*pq.read_table('out/rows').to_pylist()[0].values(), flush=True)\n\
                os._exit(0)";
    assert_eq!(python(&dir, read), r"b'\x00\xff' b'\x01\x02' b'a' [0, 255]");
}
