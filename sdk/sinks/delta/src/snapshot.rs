//! One version of a table, and the attempt to append to it.

use std::{
    collections::HashMap,
    num::NonZero,
    sync::{Arc, OnceLock},
};

use async_trait::async_trait;
use delta_kernel::{
    Engine, KernelResult, SnapshotRef,
    committer::FileSystemCommitter,
    transaction::{CommitResult, Transaction, UpdateTableOperation},
};
use ratified_lake::{
    Storage,
    format::{Append, Attempt, Layout, NewColumn, Table},
};
use ratified_runtime::{SinkError, TxnId};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::sync::Mutex;

use crate::{
    ENGINE_INFO, actions, alter,
    engine::{Kernel, unsupported, without_backtrace},
    evolution::StoredLayout,
    layout::DeltaLayout,
    protocol::{for_writing, unsupported_feature},
};

const DEFAULT_CHECKPOINT_INTERVAL: u64 = 10;

pub(crate) struct DeltaSnapshot {
    kernel: Arc<Kernel>,
    pub(crate) snapshot: SnapshotRef,
    heads: Mutex<Heads>,
    /// The key and the head of the append that has created the next version.
    appended: OnceLock<(String, TxnId)>,
}

type Heads = HashMap<String, Option<TxnId>>;

impl DeltaSnapshot {
    /// `earlier` is a state that the log continues. Its heads need not be read again, unless others have committed since.
    pub(crate) fn new(kernel: Arc<Kernel>, snapshot: SnapshotRef, earlier: Option<&Self>) -> Self {
        // A committer that slept through log cleanup can create a version that a checkpoint has already passed.
        let is_checkpointed = snapshot.log_segment().checkpoint_version == Some(snapshot.version());
        let earlier = earlier.filter(|earlier| earlier.version() == snapshot.version() || !is_checkpointed);
        let heads = earlier.and_then(|earlier| earlier.heads_at(snapshot.version())).unwrap_or_default();
        Self { kernel, snapshot, heads: Mutex::new(heads), appended: OnceLock::new() }
    }

    fn heads_at(&self, version: u64) -> Option<Heads> {
        let mut heads = self.heads.try_lock().ok()?.clone();
        if version != self.version() {
            let (key, head) = self.appended.get().filter(|_| version == self.version() + 1)?;
            heads.insert(key.clone(), Some(*head));
        }
        Some(heads)
    }

    fn writable_layout(&self) -> Result<DeltaLayout, SinkError> {
        let layout = unsupported_feature(&self.snapshot).map_or_else(|| DeltaLayout::new(&self.snapshot), Err);
        layout.map_err(|what| unsupported(self.storage().url(), &what))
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
        let (snapshot, [high, low]) = (self.snapshot.clone(), actions::application_ids(key));
        let kernel = self.kernel.clone();
        let read = move |_: &dyn Engine| {
            let engine = &kernel.without_read_ahead;
            Ok((snapshot.get_app_id_version(&high, engine)?, snapshot.get_app_id_version(&low, engine)?))
        };
        let head = match self.kernel.run("read", read).await? {
            (None, None) => None,
            (high, low) => Some(high.zip(low).and_then(|halves| actions::join(halves.into())).ok_or_else(|| {
                let url = self.storage().url();
                SinkError::unusable(format!(
                    "another writer changed the application ids {key}.* of {url}; restore them"
                ))
            })?),
        };
        heads.insert(key.to_owned(), head);
        Ok(head)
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
        let head = (append.key.clone(), append.txn_id);
        let (snapshot, append) = (self.snapshot.clone(), append.clone());
        let commit = move |engine: &dyn Engine| {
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
        let attempt = self.kernel.run("commit to", commit).await?;
        if attempt == Attempt::Applied {
            self.appended.get_or_init(|| head);
        }
        Ok(attempt)
    }

    async fn add_columns(&self, columns: &[NewColumn]) -> Result<Attempt, SinkError> {
        let names: Vec<_> = columns.iter().map(|column| column.field.name()).collect();
        let reject = |why: String| {
            SinkError::unusable(format!(
                "cannot add the columns {names:?} to the Delta table {}: {why}. Add them with another tool. This sink cannot \
                 enable a table feature, or alter a table whose old or new column names need column mapping",
                self.storage().url()
            ))
        };
        let (snapshot, additions) = (self.snapshot.clone(), alter::additions(columns).map_err(reject)?);
        let alter = move |engine: &dyn Engine| match alter::transaction(&snapshot, additions, engine) {
            Ok(transaction) => attempt(transaction, engine).map(Ok),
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

fn attempt(transaction: Transaction, engine: &dyn Engine) -> KernelResult<Attempt> {
    match transaction.commit(engine)? {
        CommitResult::Committed(_) => Ok(Attempt::Applied),
        CommitResult::Conflicted(_) => Ok(Attempt::Conflict),
        CommitResult::Retryable(failed) => Err(failed.error),
    }
}
