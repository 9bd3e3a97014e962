//! The object store sink, in a local directory or at an S3 endpoint.

use std::time::Duration;

use ratified::BoxError;
use ratified_crash::job::{BUFFER_BYTES, Row, Workload, by_parity};
use ratified_object_store::{
    JsonLines, ObjectStoreSink,
    store::{BackoffConfig, RetryConfig, aws::AmazonS3Builder},
};

pub(super) fn sink(
    job: &Workload,
    part: &'static str,
    endpoint: Option<&str>,
) -> Result<ObjectStoreSink<Row>, BoxError> {
    let ((target, route), pass) = (by_parity()?, job.steps(part));
    let sink = if let Some(endpoint) = endpoint {
        let (init_backoff, max_backoff) = (Duration::from_millis(20), Duration::from_millis(500));
        let backoff = BackoffConfig { init_backoff, max_backoff, base: 2.0 };
        let store = AmazonS3Builder::new().with_endpoint(endpoint).with_allow_http(true).with_bucket_name("lake");
        let store = store.with_region("us-east-1").with_access_key_id("tester").with_secret_access_key("secret");
        let store = store.with_retry(RetryConfig { backoff, max_retries: 3, retry_timeout: Duration::from_secs(10) });
        ObjectStoreSink::multipart(store.build()?, target, JsonLines::new()).prefix(&job.spec.location(part))
    } else {
        ObjectStoreSink::local(&job.spec.dir, target, JsonLines::new()).prefix(part).file_bytes(BUFFER_BYTES as u64)
    };
    let sink = sink.route(route).on_step(move |step| {
        pass(&step);
        Ok(())
    });
    Ok(sink.build()?)
}
