//! The object store sink, in a local directory or at an S3 endpoint, and a bucket as the source.

use std::time::Duration;

use ratified::{
    BoxError,
    job::{DirectorySource, Job, JsonLinesSource},
};
use ratified_crash::job::{BUFFER_BYTES, LETTERS, OUT, Row, Workload, by_parity};
use ratified_object_store::{
    InBucket as _, JsonLines, ObjectStoreSink,
    store::{
        BackoffConfig, RetryConfig,
        aws::{AmazonS3, AmazonS3Builder},
    },
};

fn bucket(endpoint: &str) -> Result<AmazonS3, BoxError> {
    let init_backoff = Duration::from_millis(20);
    let max_backoff = Duration::from_millis(500);
    let backoff = BackoffConfig { init_backoff, max_backoff, base: 2.0 };
    let store = AmazonS3Builder::new().with_endpoint(endpoint).with_allow_http(true).with_bucket_name("lake");
    let store = store.with_region("us-east-1").with_access_key_id("tester").with_secret_access_key("secret");
    Ok(store.with_retry(RetryConfig { backoff, max_retries: 3, retry_timeout: Duration::from_secs(10) }).build()?)
}

pub(super) async fn from_bucket(job: &Workload, endpoint: &str) -> Result<(), BoxError> {
    let parser = job.spec.clone();
    let spec = job.spec.clone();
    let lines = JsonLinesSource::<u64>::new(format!("s3://lake/{}/in/*.jsonl", spec.name));
    let source = DirectorySource::new(lines).store(bucket(endpoint)?);
    let inputs = Job::named(&spec.name).source(source).parse(move |n| Ok(parser.parse(*n)?));
    let rows = inputs.map(move |n| spec.row(n, 1.0));
    job.finish_named(rows.sink(job.instrument(OUT, job.files(OUT)?)), job.files(LETTERS)?).await
}

pub(super) fn sink(
    job: &Workload,
    part: &'static str,
    endpoint: Option<&str>,
) -> Result<ObjectStoreSink<Row>, BoxError> {
    let (target, route) = by_parity()?;
    let pass = job.steps(part);
    let sink = if let Some(endpoint) = endpoint {
        ObjectStoreSink::multipart(bucket(endpoint)?, target, JsonLines::new()).prefix(&job.spec.location(part))
    } else {
        ObjectStoreSink::local(&job.spec.dir, target, JsonLines::new()).prefix(part).file_bytes(BUFFER_BYTES as u64)
    };
    let sink = sink.route(route).on_step(move |step| {
        pass(&step);
        Ok(())
    });
    Ok(sink.build()?)
}
