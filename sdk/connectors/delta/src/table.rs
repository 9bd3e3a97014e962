//! The location of a table: loading, creating and probing it.

use std::{
    fmt,
    path::Path,
    sync::{Arc, OnceLock},
};

use arrow_schema::Schema;
use async_trait::async_trait;
use delta_kernel::{Engine, FileMeta, KernelError, KernelResult, Snapshot, SnapshotRef};
use object_store::{ObjectStoreExt as _, PutMode};
use ratified_lake::{
    Storage,
    format::{Attempt, Table, TableFormat},
    store_error,
};
use ratified_runtime::{SinkError, author::Place};
use tokio::sync::Mutex;
use url::Url;
use uuid::Uuid;

use crate::{
    create::first_commit,
    engine::{Kernel, without_backtrace},
    recent,
    snapshot::DeltaSnapshot,
};

/// A listing that races with commits or log cleanup can have gaps.
const LISTING_ATTEMPTS: u32 = 5;

/// The location of a Delta table. Strings and paths convert to it.
///
/// Files use Snappy and `delta.targetFileSize`. The sink writes a log checkpoint every `delta.checkpointInterval`
/// versions (default 10), and does no other maintenance. In a new table, everything inside an optional struct, an array
/// or a map is nullable, as Spark requires.
///
/// # Other writers
///
/// In S3, every other writer must create log files conditionally. Spark does so only from Delta Lake 4.5, and
/// Databricks protects only the writers of one workspace. If such a writer overwrites a recent commit, the job writes
/// it again or stops.
///
/// # Partitions
///
/// Directories have percent-encoded Hive names, such as `city=New%20York`. A partition string that is empty or
/// `__HIVE_DEFAULT_PARTITION__` makes its record a dead letter, because readers take it for null.
///
/// Encoded values may take 255 bytes per directory, and 624 in total. Longer values are only in the log, and their
/// files are in the table's root. Polars 1 takes the values from paths, so it fails on such a table or omits the
/// column.
///
/// If the partition columns change, the job stops. Undo the change to commit the pending rows.
///
/// # CHECK constraints
///
/// A row that violates a constraint is a dead letter. As in Spark, a condition that is null counts as violated. The
/// sink evaluates:
///
/// - columns, fields of structs, and constant numbers, strings, booleans, dates and timestamps;
/// - `=`, `<>`, `<`, `<=`, `>`, `>=`, `BETWEEN`, `IN`, `LIKE`, `IS NULL` and `length`;
/// - `AND`, `OR` and `NOT`.
///
/// A timestamp without an offset is in UTC. The sink rejects any other constraint when it opens, such as one with
/// arithmetic or a backslash.
///
/// If a constraint is added during a checkpoint, the job stops, and checks the rows after a restart. Rows that were
/// already decided cannot be checked again: drop the constraint until they are committed.
///
/// # Table features
///
/// The sink never changes a table's protocol. It supports writer versions up to 7, the change data feed, column
/// mapping, column defaults, deletion vectors, row tracking, in-commit timestamps and checkpoint protection. It rejects
/// these by name, when it opens and before each commit:
///
/// - Invariants, generated and identity columns, and CHAR or VARCHAR lengths. A protocol that allows them is accepted
///   while the table uses none.
/// - Variant, interval and void columns, and binary partition columns.
/// - Liquid clustering, catalog-managed tables, `delta.setTransactionRetentionDuration`, and unknown features.
#[derive(Clone)]
#[must_use]
pub struct DeltaTable {
    location: std::path::PathBuf,
    options: Vec<(String, String)>,
    cache: Arc<Cache>,
}

#[derive(Default)]
struct Cache {
    kernel: OnceLock<Result<Arc<Kernel>, SinkError>>,
    latest: Mutex<Option<Arc<DeltaSnapshot>>>,
}

enum Loaded {
    /// The log continues the last version that was loaded, so what is known about that one still holds.
    Continued(SnapshotRef),
    /// `None` if there is no table.
    FromScratch(Option<SnapshotRef>),
}

impl DeltaTable {
    /// The table in a directory, or at a `file://` or `s3://` URL. S3 is configured by the `AWS_*` environment
    /// variables.
    pub fn at(location: impl AsRef<Path>) -> Self {
        Self { location: location.as_ref().to_owned(), options: Vec::new(), cache: Arc::default() }
    }

    /// Overrides an S3 setting, such as `aws_endpoint`, `aws_region`, `aws_access_key_id` or `aws_secret_access_key`.
    pub fn storage_option(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.options.push((key.into(), value.into()));
        Self { cache: Arc::default(), ..self }
    }

    fn kernel(&self) -> Result<Arc<Kernel>, SinkError> {
        let connect = || {
            let invalid = |why| SinkError::unusable(format!("the table location {:?} {why}; rename it", self.location));
            let storage = Storage::open(self.location.to_str().ok_or_else(|| invalid("is not UTF-8"))?, &self.options)?;
            if storage.url().path().contains("%25") {
                return Err(invalid("contains `%`, which Delta readers decode inconsistently"));
            }
            // `components` drops the final slash, with which no path is a file.
            let is_file = |path: &Path| path.components().as_path().is_file();
            if storage.url().to_file_path().is_ok_and(|path| path.ancestors().any(is_file)) {
                return Err(invalid("is a file or inside one"));
            }
            Kernel::new(storage).map(Arc::new)
        };
        self.cache.kernel.get_or_init(connect).clone()
    }
}

impl<P: AsRef<Path>> From<P> for DeltaTable {
    fn from(location: P) -> Self {
        Self::at(location)
    }
}

impl fmt::Debug for DeltaTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeltaTable").field("location", &self.location).finish_non_exhaustive()
    }
}

#[async_trait]
impl TableFormat for DeltaTable {
    fn place(&self) -> Place {
        // `load` reports the error. A directory here would first make a job without a disk ask for `durable_dir`.
        let Ok(kernel) = self.kernel() else { return Place::named("a Delta table with invalid settings") };
        let url = kernel.storage.url();
        match url.to_file_path() {
            Ok(path) if url.scheme() == "file" => Place::directory(&path),
            _ => Place::named(format!("s3://{}{}", url.authority(), url.path())),
        }
    }

    async fn load(&self) -> Result<Option<Arc<dyn Table>>, SinkError> {
        let kernel = self.kernel()?;
        let mut latest = self.cache.latest.lock().await;
        let url = kernel.storage.url().clone();
        let previous = latest.as_ref().map(|latest| latest.snapshot.clone());
        let load = move |engine: &dyn Engine| match previous.and_then(|previous| read_newer_files(engine, previous)) {
            Some(updated) => Ok(Loaded::Continued(updated)),
            None => read_whole_log(engine, &url).map(Loaded::FromScratch),
        };
        let loaded = kernel.run("read", load).await?;
        let wrap = |snapshot, earlier| Arc::new(DeltaSnapshot::new(kernel, snapshot, earlier));
        *latest = match loaded {
            Loaded::FromScratch(snapshot) => snapshot.map(|snapshot| wrap(snapshot, None)),
            Loaded::Continued(snapshot) => match &*latest {
                Some(same) if Arc::ptr_eq(&same.snapshot, &snapshot) => Some(same.clone()),
                earlier => Some(wrap(snapshot, earlier.as_deref())),
            },
        };
        Ok(latest.clone().map(|latest| latest as _))
    }

    async fn create(&self, schema: &Schema, partition_by: &[String]) -> Result<(), SinkError> {
        let storage = &self.kernel()?.storage;
        let commit = first_commit(schema, partition_by)
            .map_err(|why| SinkError::unusable(format!("cannot create the Delta table {}: {why}", storage.url())))?;
        create_file(storage, "_delta_log/00000000000000000000.json", commit).await.map(drop)
    }

    async fn probe(&self) -> Result<(), SinkError> {
        let storage = &self.kernel()?.storage;
        let name = format!("_ratified/probe-{}", Uuid::new_v4());
        create_file(storage, &name, "1".to_owned()).await?;
        let is_overwritten = create_file(storage, &name, "2".to_owned()).await? == Attempt::Applied;
        storage.store().delete(&storage.path(&name)).await.map_err(store_error("delete", &name))?;
        if is_overwritten {
            return Err(SinkError::unusable(format!(
                "the store of {} ignores conditional writes, so commits could overwrite each other; use one that \
                 supports If-None-Match",
                storage.url()
            )));
        }
        Ok(())
    }
}

async fn create_file(storage: &Storage, name: &str, content: String) -> Result<Attempt, SinkError> {
    let path = storage.path(name);
    match storage.store().put_opts(&path, content.into(), PutMode::Create.into()).await {
        Ok(_) => Ok(Attempt::Applied),
        Err(error @ object_store::Error::AlreadyExists { .. }) if !is_concurrent_request(&error) => {
            Ok(Attempt::Conflict)
        }
        Err(error) => Err(store_error("conditionally write", &path)(error)),
    }
}

/// Whether S3 has only rejected a concurrent request for the same key. The client reports that as an existing file.
fn is_concurrent_request(error: &object_store::Error) -> bool {
    let text = error.to_string();
    ["ConditionalRequestConflict", "OperationAborted"].iter().any(|code| text.contains(code))
}

/// Reads only the log files after `previous`. Returns `None` if the log may no longer continue that state, and after
/// any error. The caller then reads the whole log, which reports a lasting error.
fn read_newer_files(engine: &dyn Engine, previous: SnapshotRef) -> Option<SnapshotRef> {
    let log = previous.log_segment();
    let version = previous.version();
    let newest = (version, &log.listed.latest_commit_file.as_ref()?.location);
    let (first_version, first) = recent::files(&previous).next().unwrap_or(newest);
    // One listing shows whether another writer has overwritten a known commit, and whatever follows them. `recent`
    // yields the newest commit files that no checkpoint covers, and compares them by size and modification time.
    let from = first.location.join(&format!("{first_version:020}")).ok()?;
    let listed: Vec<_> = engine.storage_handler().list_from(&from).ok()?.collect::<KernelResult<_>>().ok()?;
    if !recent::files(&previous).chain([newest]).all(|(_, known)| recent::is_unchanged(known, &listed)) {
        return None;
    }
    let is_new = |file: &FileMeta| {
        let name = file.location.path().rsplit('/').next().unwrap_or_default();
        let Some((number, kind)) = name.split_once('.') else { return false };
        let Ok(number) = number.parse::<u64>() else { return false };
        number > version || (kind.starts_with("checkpoint") && log.checkpoint_version < Some(number))
    };
    if listed.iter().any(is_new) { Snapshot::builder_from(previous).build(engine).ok() } else { Some(previous) }
}

fn read_whole_log(engine: &dyn Engine, url: &Url) -> KernelResult<Option<SnapshotRef>> {
    if let Ok(directory) = url.to_file_path()
        && url.scheme() == "file"
        && !directory.try_exists()?
    {
        return Ok(None);
    }
    let mut attempt = 1;
    loop {
        match Snapshot::builder_for(url).build(engine).map_err(without_backtrace) {
            Ok(snapshot) => return Ok(Some(snapshot)),
            Err(KernelError::EmptyLog) => return Ok(None),
            Err(KernelError::MaxCatalogVersion(_)) => return Err(KernelError::unsupported("catalogManaged")),
            Err(error) if attempt == LISTING_ATTEMPTS || matches!(error, KernelError::ObjectStore(_)) => {
                return Err(error);
            }
            Err(_) => attempt += 1,
        }
    }
}
