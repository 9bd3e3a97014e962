//! One version of a table, and the attempt to append to it.
//!
//! The *head* of a key is the id of the latest transaction that this client of the sink has committed. Reading it can
//! mean reading a whole log checkpoint, so each version passes the heads that it knows on to the next. A head is stored
//! in two halves, each as the version of a Delta application id.

use std::{
    collections::HashMap,
    num::NonZero,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use delta_kernel::{
    Engine, KernelResult, Snapshot, SnapshotRef,
    committer::FileSystemCommitter,
    transaction::{CommitResult, Transaction, UpdateTableOperation},
};
use ratified_lake::{
    Storage, excerpt,
    format::{Append, Attempt, Layout, NewColumn, RecentAppends, Table},
    listed,
};
use ratified_runtime::{SinkError, TxnId};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::{
    actions::{self, ENGINE_INFO},
    alter,
    engine::{Kernel, unsupported, without_backtrace},
    evolution::StoredLayout,
    layout::DeltaLayout,
    protocol::{for_writing, unsupported_feature},
    recent,
};

const DEFAULT_CHECKPOINT_INTERVAL: u64 = 10;

pub(crate) struct DeltaSnapshot {
    kernel: Arc<Kernel>,
    pub(crate) snapshot: SnapshotRef,
    /// The heads that are known for this version, by key. A value of `None` means that the key has no commit.
    heads: Mutex<Heads>,
    appended: OnceLock<Appended>,
    /// Shared by versions that were loaded by continuing one log. A new value starts a search for overwritten commits.
    lineage: u64,
}

/// The append that has created the next version.
struct Appended {
    key: String,
    head: TxnId,
    log_bytes: u64, // The size of its log file.
}

type Heads = HashMap<String, Option<TxnId>>;

impl DeltaSnapshot {
    /// `earlier` is a state that the log continues. Its heads need not be read again, unless others have committed
    /// since.
    pub(crate) fn new(kernel: Arc<Kernel>, snapshot: SnapshotRef, earlier: Option<&Self>) -> Self {
        static LINEAGES: AtomicU64 = AtomicU64::new(0);

        let lineage = earlier.map_or_else(|| LINEAGES.fetch_add(1, Ordering::Relaxed), |earlier| earlier.lineage);
        // A committer that slept through log cleanup can create a version that a checkpoint has already passed. No
        // reader sees that append, so the heads of a checkpointed version must be read from the log.
        let is_checkpointed = snapshot.log_segment().checkpoint_version == Some(snapshot.version());
        let earlier = earlier.filter(|earlier| earlier.version() == snapshot.version() || !is_checkpointed);
        let heads = earlier.and_then(|earlier| earlier.heads_of(&snapshot)).unwrap_or_default();
        Self { kernel, snapshot, heads: Mutex::new(heads), appended: OnceLock::new(), lineage }
    }

    /// The heads of a later state, if they are known without reading its log.
    fn heads_of(&self, later: &Snapshot) -> Option<Heads> {
        let mut heads = self.heads.try_lock().ok()?.clone();
        if later.version() != self.version() {
            let appended = self.appended.get().filter(|_| later.version() == self.version() + 1)?;
            // A writer without conditional writes may have overwritten the append.
            if newest_log_bytes(later) != Some(appended.log_bytes) {
                return None;
            }
            heads.insert(appended.key.clone(), Some(appended.head));
        }
        Some(heads)
    }

    async fn read_head(&self, snapshot: SnapshotRef, key: &str) -> Result<Option<TxnId>, SinkError> {
        let [high, low] = actions::application_ids(key);
        let kernel = self.kernel.clone();
        let read = move |_: &dyn Engine| {
            let engine = &kernel.without_read_ahead;
            Ok((snapshot.get_app_id_version(&high, engine)?, snapshot.get_app_id_version(&low, engine)?))
        };
        let head = match self.kernel.run("read", read).await? {
            (None, None) => return Ok(None),
            (Some(high), Some(low)) => actions::join([high, low]),
            _ => None,
        };
        let url = self.storage().url();
        let damaged = || format!("another writer changed the application ids {key}.* of {url}; restore them");
        head.map(Some).ok_or_else(|| SinkError::unusable(damaged()))
    }

    fn writable_layout(&self) -> Result<DeltaLayout, SinkError> {
        let url = self.storage().url();
        match unsupported_feature(&self.snapshot) {
            Some(feature) => Err(unsupported(url, &feature)),
            None => DeltaLayout::new(&self.snapshot).map_err(|feature| unsupported(url, &feature)),
        }
    }
}

#[async_trait]
impl Table for DeltaSnapshot {
    fn id(&self) -> String {
        self.snapshot.table_configuration().metadata().id().to_owned()
    }

    fn version(&self) -> u64 {
        self.snapshot.version()
    }

    fn revision(&self) -> String {
        self.version().to_string()
    }

    fn storage(&self) -> &Storage {
        &self.kernel.storage
    }

    async fn head(&self, key: &str) -> Result<Option<TxnId>, SinkError> {
        let mut heads = self.heads.lock().await;
        if let Some(head) = heads.get(key) {
            return Ok(*head);
        }
        let head = self.read_head(self.snapshot.clone(), key).await?;
        heads.insert(key.to_owned(), head);
        Ok(head)
    }

    fn lineage(&self) -> u64 {
        self.lineage
    }

    async fn recent_appends(&self, key: &str) -> Result<Option<RecentAppends>, SinkError> {
        // These are the newest log files that no checkpoint covers. Version 0 creates the table.
        let files: Vec<_> = recent::files(&self.snapshot).filter(|(version, _)| *version > 0).collect();
        // An overwritten commit that is not the head needs a later version.
        let &[(first_version, _), _, ..] = files.as_slice() else { return Ok(None) };
        let slices = files.iter().map(|(_, file)| (file.location.clone(), None)).collect();
        let key = key.to_owned();
        let read = move |engine: &dyn Engine| -> KernelResult<Vec<_>> {
            engine.storage_handler().read_files(slices)?.map(|file| Ok(recent::head_in(&file?, &key))).collect()
        };
        let heads = self.kernel.run("read", read).await?;
        // If every version is this client's, no other writer has overwritten one.
        if heads.iter().all(Option::is_some) {
            return Ok(None);
        }
        Ok(Some(RecentAppends { after_version: first_version - 1, txns: heads.into_iter().flatten().collect() }))
    }

    async fn head_at(&self, key: &str, version: u64) -> Result<Option<TxnId>, SinkError> {
        let url = self.storage().url().clone();
        let load = move |engine: &dyn Engine| Snapshot::builder_for(&url).at_version(version).build(engine);
        self.read_head(self.kernel.run("read", load).await?, key).await
    }

    fn layout(&self) -> Result<Arc<dyn Layout>, SinkError> {
        Ok(Arc::new(self.writable_layout()?))
    }

    fn check(&self, staged: &Value) -> Result<(), SinkError> {
        let staged = StoredLayout::deserialize(staged).map_err(SinkError::unusable)?;
        self.writable_layout()?.stored.accepts(&staged).map_err(|change| {
            SinkError::unusable(format!(
                "the Delta table {} changed after these rows were written: {change}. Restart the job. If this error \
                 returns, the rows were already decided: undo the change until they are committed",
                self.storage().url()
            ))
        })
    }

    async fn append(&self, append: &Append) -> Result<Attempt, SinkError> {
        let key = append.key.clone();
        let head = append.txn_id;
        let snapshot = self.snapshot.clone();
        let append = append.clone();
        let commit = move |engine: &dyn Engine| {
            // `for_writing` hides the features that the kernel rejects, such as CHECK, which this sink enforces.
            let mut builder = for_writing(&snapshot)?
                .update_table(UpdateTableOperation::StreamingUpdate, ENGINE_INFO, true)
                .with_blind_append();
            for (id, half) in actions::application_ids(&append.key).into_iter().zip(actions::split(append.txn_id)) {
                builder = builder.with_transaction_id(id, half);
            }
            let mut transaction = builder.build(engine, Box::new(FileSystemCommitter::new()))?;
            for batch in actions::add_files(&append.files, &*transaction.stats_schema()?)? {
                transaction.add_files(batch);
            }
            attempt(transaction, engine)
        };
        let (attempt, log_bytes) = self.kernel.run("commit to", commit).await?;
        if let Some(log_bytes) = log_bytes {
            self.appended.get_or_init(|| Appended { key, head, log_bytes });
        }
        Ok(attempt)
    }

    async fn add_columns(&self, columns: &[NewColumn]) -> Result<Attempt, SinkError> {
        let names = listed(columns.iter().map(|column| column.field.name()));
        let reject = |why: String| {
            SinkError::unusable(format!(
                "cannot add the columns {names} to the Delta table {}: {}. Add them with another tool. This sink \
                 cannot enable a table feature, or alter a table whose old or new column names need column mapping",
                self.storage().url(),
                excerpt(why)
            ))
        };
        let snapshot = self.snapshot.clone();
        let additions = alter::additions(columns).map_err(reject)?;
        // The inner error is the kernel's rejection of the new schema, and the outer one is a failed commit.
        let alter = move |engine: &dyn Engine| match alter::transaction(&snapshot, additions, engine) {
            Ok(transaction) => attempt(transaction, engine).map(|(attempt, _)| Ok(attempt)),
            Err(error) => Ok(Err(without_backtrace(error).to_string())),
        };
        self.kernel.run("add columns to", alter).await?.map_err(reject)
    }

    async fn maintain(&self) -> Result<(), SinkError> {
        let snapshot = self.snapshot.clone();
        let interval =
            snapshot.table_properties().checkpoint_interval.map_or(DEFAULT_CHECKPOINT_INTERVAL, NonZero::get);
        if snapshot.version() - snapshot.log_segment().checkpoint_version.unwrap_or(0) < interval {
            return Ok(());
        }
        self.kernel.run("checkpoint", move |engine| for_writing(&snapshot)?.checkpoint(engine, None).map(drop)).await
    }
}

fn newest_log_bytes(snapshot: &Snapshot) -> Option<u64> {
    Some(snapshot.log_segment().listed.latest_commit_file.as_ref()?.location.size)
}

/// Also returns the size of the log file that it has written.
fn attempt(transaction: Transaction, engine: &dyn Engine) -> KernelResult<(Attempt, Option<u64>)> {
    match transaction.commit(engine)? {
        CommitResult::Committed(committed) => {
            Ok((Attempt::Applied, committed.post_commit_snapshot().and_then(|after| newest_log_bytes(after))))
        }
        CommitResult::Conflicted(_) => Ok((Attempt::Conflict, None)),
        CommitResult::Retryable(failed) => Err(failed.error),
    }
}
