//! A sink's settings, and the table that its writers and committers share.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use object_store::path::Path;
use parquet::basic::Compression;
use ratified_runtime::SinkError;
use tokio::sync::Mutex;

use crate::{
    format::{Table, TableFormat},
    hooks::Hooks,
};

pub(crate) const DEFAULT_NAME: &str = "default";
pub(crate) const DEFAULT_FILE_BYTES: u64 = 128 << 20;
/// S3 uploads and copies at most 5 GiB in one request.
pub(crate) const MAX_FILE_BYTES: u64 = 2 << 30;
pub(crate) const MIN_MEMORY_BYTES: usize = 4 << 20;

#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) name: String,
    pub(crate) create: Option<Result<SchemaRef, SinkError>>,
    pub(crate) partition_by: Vec<String>,
    pub(crate) table_id: Option<String>,
    pub(crate) staging_prefix: Option<String>,
    pub(crate) file_bytes: Option<u64>,
    pub(crate) memory_bytes: usize,
    pub(crate) compression: Option<Compression>,
    pub(crate) commit_interval: Duration,
    pub(crate) keep_receipts: usize,
    pub(crate) keep_receipts_for: Duration,
    pub(crate) hooks: Hooks,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: DEFAULT_NAME.to_owned(),
            create: None,
            partition_by: Vec::new(),
            table_id: None,
            staging_prefix: None,
            file_bytes: None,
            memory_bytes: 96 << 20,
            compression: None,
            commit_interval: Duration::from_secs(30),
            keep_receipts: 10_000,
            keep_receipts_for: Duration::from_secs(7 * 24 * 60 * 60),
            hooks: Hooks::default(),
        }
    }
}

impl Settings {
    fn validate(&self) -> Result<(), String> {
        let Self { name, memory_bytes, .. } = self;
        if !(1..=64).contains(&name.len()) || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-".contains(&b)) {
            return Err(format!("invalid sink name {name:?}; use 1 to 64 letters, digits, `_` or `-`"));
        }
        if let Some(bytes) = self.file_bytes.filter(|bytes| !(1..=MAX_FILE_BYTES).contains(bytes)) {
            return Err(format!("file_bytes is {bytes}; use 1 to {MAX_FILE_BYTES}"));
        }
        if *memory_bytes < MIN_MEMORY_BYTES {
            return Err(format!("memory_bytes is {memory_bytes}; use at least {MIN_MEMORY_BYTES}"));
        }
        if self.keep_receipts == 0 {
            return Err("keep_receipts is 0; keep at least one".to_owned());
        }
        if self.create.is_none() && !self.partition_by.is_empty() {
            return Err("partition_by applies only to a new table; add create_table, or remove it".to_owned());
        }
        match &self.staging_prefix {
            Some(prefix) if !Path::parse(prefix).is_ok_and(|path| !path.is_root()) => Err(format!(
                "invalid staging_prefix {prefix:?}; use a key prefix in the table's bucket, or an absolute directory"
            )),
            _ => Ok(()),
        }
    }
}

/// The table of one sink.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) format: Arc<dyn TableFormat>,
    pub(crate) settings: Settings,
    /// Set at the first open, so that a job that reopens neither recreates its table nor switches to another.
    opened_id: Arc<OnceLock<String>>,
    /// Commits of one sink take turns, because all but one of them would conflict.
    pub(crate) commit_lock: Arc<Mutex<()>>,
}

impl Target {
    pub(crate) fn new(format: Arc<dyn TableFormat>) -> Self {
        Self { format, settings: Settings::default(), opened_id: Arc::default(), commit_lock: Arc::default() }
    }

    /// Loads the table. The first call validates the settings and creates the table if requested.
    pub(crate) async fn open(&self) -> Result<Arc<dyn Table>, SinkError> {
        if self.opened_id.get().is_some() {
            return self.load().await;
        }
        let settings = &self.settings;
        settings.validate().map_err(SinkError::unusable)?;
        match (self.format.load().await?, &settings.create) {
            (Some(_), _) => self.format.probe().await?,
            (None, Some(schema)) if settings.table_id.is_none() => {
                let schema = schema.clone()?;
                self.format.probe().await?;
                self.format.create(&schema, &settings.partition_by).await?;
            }
            (None, _) => return Err(self.missing()),
        }
        let table = self.load().await?;
        if let Some(prefix) = &settings.staging_prefix {
            table.storage().check_same_file_system(prefix)?;
        }
        self.check_id(&*table, self.opened_id.get_or_init(|| table.id()))?;
        self.warn_of_ignored_partitioning(&*table)?;
        Ok(table)
    }

    fn warn_of_ignored_partitioning(&self, table: &dyn Table) -> Result<(), SinkError> {
        let (layout, partition_by) = (table.layout()?, &self.settings.partition_by);
        let fields = layout.partition_keys(&RecordBatch::new_empty(layout.schema()))?.len();
        if !partition_by.is_empty() && fields != partition_by.len() {
            let table = self.format.place();
            tracing::warn!(%table, ?partition_by, "partition_by is ignored: the table exists with {fields} partition fields");
        }
        Ok(())
    }

    pub(crate) async fn load(&self) -> Result<Arc<dyn Table>, SinkError> {
        let table = self.format.load().await?.ok_or_else(|| self.missing())?;
        if let Some(expected) = self.expected_id() {
            self.check_id(&*table, expected)?;
        }
        Ok(table)
    }

    pub(crate) fn check_id(&self, table: &dyn Table, expected: &str) -> Result<(), SinkError> {
        let found = table.id();
        if found == expected {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "{} has table id {found}, but this job writes to table id {expected}: the table was recreated, or the \
             location is wrong. Restore the original table, or fill the new one under a new job name",
            self.format.place()
        )))
    }

    fn expected_id(&self) -> Option<&String> {
        self.settings.table_id.as_ref().or(self.opened_id.get())
    }

    fn missing(&self) -> SinkError {
        let place = self.format.place();
        SinkError::unusable(match self.expected_id() {
            Some(id) => format!("table {id} no longer exists ({place}); restore it or correct the location"),
            None => format!("the table does not exist ({place}); correct the location, or set create_table"),
        })
    }
}
