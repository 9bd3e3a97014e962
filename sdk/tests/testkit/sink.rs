//! A sink that stages a file per transaction and publishes it with a rename. Without a [`Fault`] it is correct.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, ErrorKind::NotFound, Write},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    ClientName, SinkError, TwoPhaseSink, TxnContext, TxnId,
    testkit::{HarnessError, KillHarness, Medium, SinkHarness},
};
use tempfile::TempDir;

use crate::{fault::Fault, writer::Writer};

/// How the sink performs file operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Io {
    /// In the calling task, with no await point.
    Blocking,
    /// On tokio's blocking pool, as `tokio::fs` does.
    Async,
}

/// State that all instances in one process share, and that a kill loses. The keys are staged paths.
pub(crate) struct Memory {
    pub(crate) staged: BTreeMap<PathBuf, String>,
    pub(crate) committed: BTreeSet<PathBuf>,
    /// The number of output files, by directory.
    pub(crate) counters: BTreeMap<PathBuf, u64>,
}

pub(crate) fn memory() -> MutexGuard<'static, Memory> {
    static MEMORY: Mutex<Memory> =
        Mutex::new(Memory { staged: BTreeMap::new(), committed: BTreeSet::new(), counters: BTreeMap::new() });
    MEMORY.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Clone)]
pub(crate) struct FileSink {
    pub(crate) root: PathBuf,
    pub(crate) fault: Option<Fault>,
    io: Io,
    /// The commits that this instance has started.
    pub(crate) started: Arc<Mutex<BTreeSet<PathBuf>>>,
    /// The directory's lock, held until the last operation that uses it has ended.
    pub(crate) lock: Option<Arc<File>>,
}

impl FileSink {
    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    pub(crate) fn suffix(&self, client: &ClientName) -> String {
        if self.has(Fault::IgnoresClient) { String::new() } else { format!(".{client}") }
    }

    /// The transaction's file in one of the sink's directories.
    pub(crate) fn path(&self, directory: &str, txn: &TxnContext) -> PathBuf {
        self.root.join(directory).join(format!("{}{}", txn.txn_id, self.suffix(&txn.client)))
    }

    pub(crate) fn ids(&self, paths: &[PathBuf], client: &ClientName) -> Vec<TxnId> {
        let suffix = self.suffix(client);
        paths.iter().filter_map(|path| path.file_name()?.to_str()?.strip_suffix(&suffix)?.parse().ok()).collect()
    }

    /// Performs one file operation.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        path: &Path,
        operation: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if self.io == Io::Blocking {
            return operation(path);
        }
        let path = path.to_owned();
        let lock = self.lock.clone();
        tokio::task::spawn_blocking(move || {
            let _lock = lock;
            operation(&path)
        })
        .await?
    }

    pub(crate) async fn append(&self, path: &Path, text: String) -> io::Result<()> {
        self.run(path, move |path| File::options().create(true).append(true).open(path)?.write_all(text.as_bytes()))
            .await
    }

    /// Writes a file in place, in two operations.
    pub(crate) async fn overwrite(&self, path: &Path, text: String) -> io::Result<()> {
        self.run(path, |path| File::create(path)).await?;
        self.append(path, text).await
    }

    pub(crate) async fn rename(&self, from: &Path, to: PathBuf) -> io::Result<()> {
        self.run(from, move |from| fs::rename(from, to)).await
    }

    pub(crate) async fn remove(&self, path: &Path) -> io::Result<()> {
        match self.run(path, |path| fs::remove_file(path)).await {
            Err(error) if error.kind() == NotFound => Ok(()),
            result => result,
        }
    }
}

pub(crate) fn files_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

#[async_trait]
impl TwoPhaseSink for FileSink {
    type Record = String;
    /// The staged file.
    type Handle = PathBuf;
    type Writer = Writer;
    type Committer = Self;

    async fn writer(&self) -> Result<Writer, SinkError> {
        Ok(Writer::new(self.clone()))
    }

    async fn committer(&self) -> Result<Self, SinkError> {
        self.run(&self.root, |root| fs::metadata(root)).await?;
        Ok(self.clone())
    }
}

pub(crate) struct Harness {
    pub(crate) fault: Option<Fault>,
    pub(crate) io: Io,
}

#[async_trait]
impl SinkHarness for Harness {
    type Sink = FileSink;
    type Location = TempDir;

    async fn fresh(&self) -> Result<TempDir, HarnessError> {
        let root = TempDir::new()?;
        for directory in ["staged", "output", "markers", "temporary"] {
            fs::create_dir(root.path().join(directory))?;
        }
        Ok(root)
    }

    async fn instance(&self, at: &TempDir) -> Result<FileSink, HarnessError> {
        self.instance_at(self.address(at)).await
    }

    fn record(&self, number: u64) -> String {
        number.to_string()
    }

    fn invalid_record(&self) -> Option<String> {
        Some("two\nlines".to_owned())
    }

    async fn visible(&self, at: &TempDir) -> Result<Vec<u64>, HarnessError> {
        let files = files_in(&at.path().join("output"))?;
        let text = files.iter().map(fs::read_to_string).collect::<io::Result<String>>()?;
        let rows = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        Ok(rows.map(str::parse).collect::<Result<_, _>>()?)
    }

    async fn break_medium(&self, at: &TempDir) -> Result<Medium, HarnessError> {
        if self.fault == Some(Fault::StagingInMemory) {
            return Ok(Medium::Unbreakable);
        }
        fs::remove_dir_all(at.path().join("staged"))?;
        Ok(Medium::Broken)
    }

    fn large_records(&self) -> u64 {
        3000
    }

    fn retry_timeout(&self) -> Duration {
        // No temporary error of this sink ever ends.
        Duration::from_millis(100)
    }
}

#[async_trait]
impl KillHarness for Harness {
    type Address = PathBuf;

    fn address(&self, at: &TempDir) -> PathBuf {
        at.path().to_owned()
    }

    async fn instance_at(&self, root: PathBuf) -> Result<FileSink, HarnessError> {
        Ok(FileSink { root, fault: self.fault, io: self.io, started: Arc::default(), lock: None })
    }
}
