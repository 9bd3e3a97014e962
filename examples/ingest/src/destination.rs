//! The output directory or bucket. It also stores *notes*: small files that keep this program's state between runs.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context as _, Result, anyhow};
use ratified::{
    TwoPhaseSink,
    job::{JobBuilder, JobSource, StateDirectory, StateStore},
    prelude::*,
};

#[cfg(feature = "s3")]
use crate::bucket::Bucket;
use crate::plan::is_url;

#[derive(Clone)]
pub(crate) struct Destination {
    pub(crate) path: PathBuf,
    pub(crate) has_state_dir: bool,
    #[cfg(feature = "s3")]
    pub(crate) bucket: Option<Bucket>,
}

pub(crate) fn plain(cause: Cause) -> anyhow::Error {
    anyhow!("{cause}")
}

impl Destination {
    pub(crate) async fn open(path: &Path, state_in_destination: bool) -> Result<Self> {
        Ok(Self {
            path: path.to_owned(),
            has_state_dir: !state_in_destination && !is_url(path),
            #[cfg(feature = "s3")]
            bucket: if is_url(path) { Some(Bucket::open(path).await?) } else { None },
        })
    }

    pub(crate) fn create(&self) -> Result<()> {
        if is_url(&self.path) {
            return Ok(());
        }
        fs::create_dir_all(&self.path).with_context(|| format!("cannot create the directory {}", self.path.display()))
    }

    /// Returns whether the output may be from a release that kept no notes, which is possible only for a directory.
    pub(crate) fn may_have_output(&self) -> bool {
        self.path.read_dir().is_ok_and(|mut entries| entries.next().is_some())
    }

    /// Returns the store and the key of a note such as `_state/glob`.
    fn note<'a>(&self, path: &'a str) -> (Arc<dyn StateStore>, &'a str) {
        let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
        #[cfg(feature = "s3")]
        if let Some(bucket) = &self.bucket {
            return (Arc::new(bucket.notes(dir)), name);
        }
        (Arc::new(StateDirectory::new(self.path.join(dir))), name)
    }

    pub(crate) async fn read(&self, note: &str) -> Result<Option<Vec<u8>>> {
        let (store, name) = self.note(note);
        store.get(name).await.map_err(plain)
    }

    pub(crate) async fn write(&self, note: &str, content: &[u8]) -> Result<()> {
        let (store, name) = self.note(note);
        store.put(name, content.to_vec()).await.map_err(plain).context("cannot write to OUTPUT_DIR")
    }

    /// Configures where a job keeps its dead letters and its state.
    pub(crate) fn complete<J: JobSource, S: TwoPhaseSink>(&self, job: JobBuilder<J, S>) -> Result<JobBuilder<J, S>> {
        #[cfg(feature = "s3")]
        if let Some(bucket) = &self.bucket {
            return Ok(job.dead_letters(bucket.letters()?).state_in_destination());
        }
        // Not .jsonl, so that a reader of OUTPUT_DIR/**/*.jsonl finds only data.
        let job = job.dead_letters(FileSink::json(self.path.join("_rejected")).extension("txt"));
        let job = job.state_dir(self.path.join("_state"));
        Ok(if self.has_state_dir { job } else { job.state_in_destination().durable_dir(&self.path) })
    }
}
