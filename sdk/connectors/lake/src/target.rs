//! The table that the writers and committers of one sink share: loading, validating and creating it.

use std::{
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Instant,
};

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use ratified_runtime::{ErrorScope, SinkError, author::Place};
use tokio::sync::{Mutex, OnceCell};

use crate::{
    format::{Table, TableFormat},
    memory::{MAX_TABLE_AGE, Memories, SharedPinState},
    settings::{DEFAULT_NAME, Settings},
};

type Loaded = (Instant, Arc<dyn Table>);

#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) format: Arc<dyn TableFormat>,
    pub(crate) settings: Settings,
    /// Set when the table is first found, so that a job that reopens neither recreates its table nor switches to
    /// another.
    opened_id: Arc<OnceLock<String>>,
    prepared: Arc<OnceCell<()>>,
    last_load: Arc<Mutex<Option<Loaded>>>,
    /// Commits of one sink take turns, because all but one of them would conflict. Pinning its state takes a turn too.
    pub(crate) commit_lock: Arc<Mutex<()>>,
    pub(crate) memories: Arc<Memories>,
    pub(crate) pin_state: Arc<SharedPinState>,
}

impl Target {
    pub(crate) fn new(format: Arc<dyn TableFormat>) -> Self {
        Self {
            format,
            settings: Settings::default(),
            opened_id: Arc::default(),
            prepared: Arc::default(),
            last_load: Arc::default(),
            commit_lock: Arc::default(),
            memories: Arc::default(),
            pin_state: Arc::default(),
        }
    }

    /// Sinks with different names can share a table.
    pub(crate) fn place(&self) -> Place {
        let place = self.format.place();
        let name = &self.settings.name;
        if name == DEFAULT_NAME { place } else { Place::named(format!("{place}, sink {name}")) }
    }

    /// The table and the staging directory, as far as the settings show that they are on a local disk.
    pub(crate) fn local_dirs(&self) -> Vec<PathBuf> {
        let table = self.format.place().as_directory().map(PathBuf::from);
        let prefix = table.as_ref().and(self.settings.staging_prefix.as_ref()).map(PathBuf::from);
        let separate =
            self.settings.staging_storage().ok().flatten().filter(|storage| storage.url().scheme() == "file");
        table.into_iter().chain(prefix).chain(separate.and_then(|storage| storage.url().to_file_path().ok())).collect()
    }

    /// Validates the settings and the table without writing. Returns the schema to create, if the table is missing.
    pub(crate) async fn check(&self) -> Result<Option<SchemaRef>, SinkError> {
        let settings = &self.settings;
        settings.validate().map_err(SinkError::unusable)?;
        settings.staging_storage()?;
        match (self.find().await?, &settings.create) {
            (Some(table), _) => self.check_table(&*table).map(|()| None),
            (None, Some(schema)) => schema.clone().map(Some),
            (None, None) => Err(self.missing()),
        }
    }

    fn check_table(&self, table: &dyn Table) -> Result<(), SinkError> {
        if let Some(prefix) = &self.settings.staging_prefix {
            table.storage().check_same_file_system(prefix)?;
        }
        // The object API of S3 Tables is meant only for the table's own files, and its cleaner removes all others.
        let is_managed = table.storage().url().host_str().is_some_and(|bucket| bucket.ends_with("--table-s3"));
        if is_managed && self.settings.staging_location.is_none() {
            return Err(SinkError::unusable(format!(
                "{} is in S3 Tables, which removes staged files and receipts; set staging_location to an ordinary \
                 bucket",
                self.format.place()
            )));
        }
        table.layout().map(drop)
    }

    /// Precedes the first write. It probes the store, and creates the table if requested.
    pub(crate) async fn prepare(&self) -> Result<(), SinkError> {
        let prepare = || async {
            let missing = self.check().await?;
            self.format.probe().await?;
            let table = match missing {
                Some(schema) => {
                    self.format.create(&schema, &self.settings.partition_by).await?;
                    self.load().await?
                }
                None => self.recent().await?.ok_or_else(|| self.missing())?,
            };
            self.check_table(&*table)?;
            self.warn_of_ignored_partitioning(&*table)
        };
        self.prepared.get_or_try_init(prepare).await.copied()
    }

    fn warn_of_ignored_partitioning(&self, table: &dyn Table) -> Result<(), SinkError> {
        let layout = table.layout()?;
        let partition_by = &self.settings.partition_by;
        let fields = layout.partition_keys(&RecordBatch::new_empty(layout.schema()))?.len();
        if !partition_by.is_empty() && fields != partition_by.len() {
            let table = self.format.place();
            tracing::warn!(%table, ?partition_by, "partition_by is ignored: the table exists with {fields} \
                partition fields");
        }
        Ok(())
    }

    pub(crate) async fn load(&self) -> Result<Arc<dyn Table>, SinkError> {
        self.find().await?.ok_or_else(|| self.missing())
    }

    /// Loads the table. `None` if it does not exist, and no particular table is expected.
    pub(crate) async fn find(&self) -> Result<Option<Arc<dyn Table>>, SinkError> {
        let started = Instant::now();
        let was_expected = self.settings.table_id.is_some() || self.opened_id.get().is_some();
        // That prefix is outside the table, so credentials that the catalog limits to the table would not reach it.
        let loaded = if self.settings.staging_prefix.is_some() {
            self.format.load_with_own_credentials()
        } else {
            self.format.load()
        };
        let Some(table) = loaded.await? else {
            return if was_expected { Err(self.missing()) } else { Ok(None) };
        };
        let found = table.id();
        if let Some(id) = self.settings.table_id.as_ref().filter(|id| **id != found) {
            return Err(SinkError::unusable(format!(
                "{} has table id {found}, but table_id is {id}; correct the location or table_id",
                self.format.place()
            )));
        }
        self.check_id(&*table, self.opened_id.get_or_init(|| found))?;
        *self.last_load.lock().await = Some((started, table.clone()));
        Ok(Some(table))
    }

    /// Like [`find`](Self::find), but reuses the last state while it is younger than `MAX_TABLE_AGE`.
    pub(crate) async fn recent(&self) -> Result<Option<Arc<dyn Table>>, SinkError> {
        let last = self.last_load.lock().await.clone();
        match last.filter(|(loaded_at, _)| loaded_at.elapsed() < MAX_TABLE_AGE) {
            Some((_, table)) => Ok(Some(table)),
            None => self.find().await,
        }
    }

    pub(crate) fn check_id(&self, table: &dyn Table, expected: &str) -> Result<(), SinkError> {
        let found = table.id();
        if found == expected {
            return Ok(());
        }
        Err(loss(format!("{} was recreated: its table id is {found} instead of {expected}", self.format.place())))
    }

    /// A table that the sink has opened or would have created is a loss, which the job's `seek` command can resolve.
    pub(crate) fn missing(&self) -> SinkError {
        let place = self.format.place();
        match (&self.settings.table_id, self.opened_id.get(), &self.settings.create) {
            (Some(id), ..) => {
                SinkError::unusable(format!("table {id} no longer exists ({place}); correct the location or table_id"))
            }
            (None, Some(id), _) => loss(format!("table {id} no longer exists ({place})")),
            (None, None, Some(_)) => loss(format!("the table no longer exists ({place})")),
            (None, None, None) => SinkError::unusable(format!(
                "the table does not exist ({place}); correct the location, or set create_table"
            )),
        }
    }
}

pub(crate) fn loss(fact: String) -> SinkError {
    SinkError::lost(fact).with_scope(ErrorScope::Sink)
}
