//! A bucket as the output. The job keeps its state there too.

use std::path::Path;

use anyhow::Result;
use ratified::{
    RecordSize,
    author::json_line,
    object_store::{
        Encoder, Format, ObjectStateStore, s3_from_env,
        store::{self, ObjectStoreExt as _, aws::AmazonS3},
    },
    prelude::*,
};

use crate::{destination::plain, json_lines::Lines};

#[derive(Clone)]
pub(crate) struct Bucket {
    pub(crate) store: AmazonS3,
    pub(crate) prefix: String,
}

impl Bucket {
    pub(crate) async fn open(url: &Path) -> Result<Self> {
        let url = url.to_string_lossy();
        let prefix = url.splitn(4, '/').nth(3).unwrap_or_default().trim_end_matches('/').to_owned();
        Ok(Self { store: s3_from_env(&url).await.map_err(|cause| plain(cause).context(url.to_string()))?, prefix })
    }

    pub(crate) async fn first_bytes(&self, url: &Path, count: u64) -> Option<Vec<u8>> {
        let key = store::path::Path::parse(url.to_str()?.splitn(4, '/').nth(3)?).ok()?;
        Some(self.store.get_range(&key, 0..count).await.ok()?.into())
    }

    fn folder(&self, name: &str) -> String {
        format!("{}/{name}", self.prefix).trim_matches('/').to_owned()
    }

    pub(crate) fn notes(&self, folder: &str) -> ObjectStateStore {
        ObjectStateStore::new(self.store.clone(), &self.folder(folder))
    }

    pub(crate) fn sink<R: 'static>(
        &self,
        folder: &str,
        target: &str,
        format: impl Format<R>,
    ) -> Result<ObjectStoreSink<R>> {
        Ok(ObjectStoreSink::multipart(self.store.clone(), target.parse()?, format)
            .prefix(&self.folder(folder))
            .build()?)
    }

    pub(crate) fn lines(&self) -> Result<ObjectStoreSink<Lines>> {
        let write = |lines: &Lines, out: &mut Vec<u8>| {
            out.extend_from_slice(lines.as_ref());
            Ok(())
        };
        self.sink("", "jsonl", Text { extension: "jsonl", write, size: |lines| Some(lines.size()) })
    }

    pub(crate) fn letters(&self) -> Result<ObjectStoreSink<DeadLetter>> {
        self.sink("_rejected", "letters", Text { extension: "txt", write: json_line, size: |_| None })
    }
}

/// A file format with one line for each record, and no header or footer.
struct Text<R> {
    extension: &'static str,
    write: fn(&R, &mut Vec<u8>) -> Result<(), Cause>,
    size: fn(&R) -> Option<RecordSize>,
}

impl<R: 'static> Format<R> for Text<R> {
    fn extension(&self) -> &str {
        self.extension
    }

    fn content_type(&self) -> &'static str {
        "application/x-ndjson"
    }

    fn encoder(&self) -> Result<Box<dyn Encoder<R>>, Cause> {
        Ok(Box::new(Self { ..*self }))
    }

    fn record_size(&self, record: &R) -> Option<RecordSize> {
        (self.size)(record)
    }
}

impl<R> Encoder<R> for Text<R> {
    fn write(&mut self, record: R, out: &mut Vec<u8>) -> Result<(), Cause> {
        (self.write)(&record, out)
    }

    fn finish(self: Box<Self>, _: &mut Vec<u8>) -> Result<(), Cause> {
        Ok(())
    }
}
