//! The interface between the shared commit protocol and a table format. A client's *head* is the id of its latest
//! transaction, which the table stores atomically with that transaction's files.

use std::sync::Arc;

use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::{Field, Schema, SchemaRef};
use async_trait::async_trait;
use bytes::Bytes;
use object_store::path::Path;
use parquet::basic::Compression;
use ratified_runtime::{SinkError, TxnId, author::Place};
use serde::{Deserialize, Serialize};
use serde_json::{Value, value::RawValue};

pub use crate::statistics::{Bound, ColumnStatistics};
use crate::storage::Storage;

/// The address of one table in one format.
#[async_trait]
pub trait TableFormat: Send + Sync + 'static {
    /// Identifies the table without connecting. Errors use it as the table's name.
    fn place(&self) -> Place;

    /// Reads the current state, or `None` if the table does not exist. It must include every commit that finished
    /// before this call, and must not rely on the result of [`Table::append`].
    ///
    /// # Errors
    /// The table cannot be read. Features that only prevent writing are reported by [`Table::layout`] and
    /// [`Table::check`].
    async fn load(&self) -> Result<Option<Arc<dyn Table>>, SinkError>;

    /// Like [`load`](Self::load), for a sink that also uses the table's bucket outside the table. It must not request
    /// credentials that are limited to the table.
    ///
    /// # Errors
    /// As for `load`.
    async fn load_with_own_credentials(&self) -> Result<Option<Arc<dyn Table>>, SinkError> {
        self.load().await
    }

    /// Creates the table, mapping each Arrow type to the closest one in the format. Succeeds if the table already
    /// exists.
    ///
    /// # Errors
    /// A type or partition expression is unsupported, or the request failed.
    async fn create(&self, schema: &Schema, partition_by: &[String]) -> Result<(), SinkError>;

    /// Runs checks that are too expensive for every commit. Called once, before the sink first writes.
    ///
    /// # Errors
    /// The table cannot be written safely.
    async fn probe(&self) -> Result<(), SinkError> {
        Ok(())
    }
}

/// The transactions that were appended under one key after a version of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecentAppends {
    /// The last version that was not searched.
    pub after_version: u64,
    /// The transactions, oldest first.
    pub txns: Vec<TxnId>,
}

/// An immutable state of a table.
#[async_trait]
pub trait Table: Send + Sync {
    /// The id that distinguishes this table from a recreated one.
    fn id(&self) -> String;

    /// A number that grows with every append, and never decreases unless the table loses history.
    fn version(&self) -> u64;

    /// A value that differs after any change, including one to metadata only.
    fn revision(&self) -> String;

    /// The table's directory.
    fn storage(&self) -> &Storage;

    /// The store and the path of a [`DataFile::path`].
    ///
    /// # Errors
    /// The location is invalid.
    fn locate(&self, path: &str) -> Result<(Storage, Path), SinkError> {
        Ok((self.storage().clone(), self.storage().path(path)))
    }

    /// Searches the table's history for a transaction that the head does not show, as when a catalog has dropped the
    /// head. It may be slow. The default finds nothing, which suits a format that stores both in one file.
    ///
    /// # Errors
    /// [`SinkError::unusable`] if the transaction was appended.
    async fn check_not_appended(&self, key: &str, txn: TxnId) -> Result<(), SinkError> {
        let _ = (key, txn);
        Ok(())
    }

    /// The transaction that was last appended under `key`.
    ///
    /// # Errors
    /// The head is unreadable or malformed.
    async fn head(&self, key: &str) -> Result<Option<TxnId>, SinkError>;

    /// Differs between two states if a version of the earlier one may have been overwritten since. The default suits a
    /// format whose catalog rules that out.
    fn lineage(&self) -> u64 {
        0
    }

    /// The appends under `key` in the latest versions. `None` if no other writer can have overwritten one. It is called
    /// once for each [`lineage`](Self::lineage).
    ///
    /// # Errors
    /// The versions are unreadable.
    async fn recent_appends(&self, key: &str) -> Result<Option<RecentAppends>, SinkError> {
        let _ = key;
        Ok(None)
    }

    /// The [`head`](Self::head) as of [`RecentAppends::after_version`].
    ///
    /// # Errors
    /// As for `head`.
    async fn head_at(&self, key: &str, version: u64) -> Result<Option<TxnId>, SinkError> {
        let _ = (key, version);
        Ok(None)
    }

    /// Describes how to write new files.
    ///
    /// # Errors
    /// [`SinkError::unusable`], naming an unsupported table feature.
    fn layout(&self) -> Result<Arc<dyn Layout>, SinkError>;

    /// Checks that files written with an earlier [`Layout::stored`] can be appended to this state.
    ///
    /// # Errors
    /// [`SinkError::unusable`], naming the incompatible change or unsupported feature.
    fn check(&self, staged: &Value) -> Result<(), SinkError>;

    /// Makes one attempt to add the files and set the head atomically, on the condition that nothing was appended since
    /// this state. It must never rebase.
    ///
    /// # Errors
    /// [`SinkError::Retry`] if the outcome is unknown. [`SinkError::Rejected`] if a new attempt would fail too.
    async fn append(&self, append: &Append) -> Result<Attempt, SinkError>;

    /// Makes one attempt to add nullable columns, on the condition that the schema has not changed since this state.
    ///
    /// # Errors
    /// As for [`append`](Self::append). The default always fails.
    async fn add_columns(&self, columns: &[NewColumn]) -> Result<Attempt, SinkError> {
        let names = crate::listed(columns.iter().map(|column| column.field.name()));
        Err(SinkError::unusable(format!("this table format cannot add columns; add {names} with another tool")))
    }

    /// Optional upkeep, such as a log checkpoint, on a state loaded after a successful append.
    ///
    /// # Errors
    /// Errors are only logged.
    async fn maintain(&self) -> Result<(), SinkError> {
        Ok(())
    }

    /// Keeps the sink's own records from the format's cleaners. `None` if those leave `_ratified` alone.
    fn pins(&self) -> Option<&dyn Pins> {
        None
    }
}

/// Data that a table refers to without showing it to readers. Each change is one attempt, as for [`Table::append`].
#[async_trait]
pub trait Pins: Send + Sync {
    /// A small text in the table's metadata.
    fn record(&self, key: &str) -> Option<&str>;

    /// Replaces that text.
    async fn set_record(&self, key: &str, value: &str) -> Result<Attempt, SinkError>;

    /// The names of a group's objects.
    async fn objects(&self, group: &str) -> Result<Vec<String>, SinkError>;

    /// The content of an object, if it exists.
    async fn read_object(&self, group: &str, name: &str) -> Result<Option<Vec<u8>>, SinkError>;

    /// Changes a group, on the condition that it is still as in this state.
    async fn replace_objects(
        &self,
        group: &str,
        removed: &[String],
        added: Vec<(String, Bytes)>,
    ) -> Result<Attempt, SinkError>;
}

/// A table's schema and partitioning at one time.
pub trait Layout: Send + Sync {
    /// All columns, under the names that records use.
    fn schema(&self) -> SchemaRef;

    /// The description that [`Table::check`] and [`Table::append`] later receive, possibly in another process.
    fn stored(&self) -> Value;

    /// A value that is equal for two layouts only if they partition rows alike.
    fn partitioning(&self) -> Value {
        self.stored()
    }

    /// The length to which the bounds of strings and binary values are shortened.
    fn bound_bytes(&self) -> usize {
        64
    }

    /// Checks a batch of [`schema`](Self::schema) against the table's constraints.
    ///
    /// # Errors
    /// [`SinkError::invalid_record`], naming the row.
    fn validate(&self, batch: &RecordBatch) -> Result<(), SinkError> {
        let _ = batch;
        Ok(())
    }

    /// The table's compression, unless the sink sets one.
    fn compression(&self) -> Compression {
        Compression::SNAPPY
    }

    /// The table's target file size, unless the sink sets one.
    fn file_bytes(&self) -> Option<u64> {
        None
    }

    /// Converts a batch of [`schema`](Self::schema) to the columns of a data file, with their Parquet field ids.
    ///
    /// # Errors
    /// Any error stops the job.
    fn to_file(&self, batch: RecordBatch) -> Result<RecordBatch, SinkError> {
        Ok(batch)
    }

    /// One array per partition field, after its transform. Empty for an unpartitioned table.
    ///
    /// # Errors
    /// [`SinkError::invalid_record`] if a value cannot be transformed.
    fn partition_keys(&self, batch: &RecordBatch) -> Result<Vec<ArrayRef>, SinkError>;

    /// Describes the partition of one row of [`partition_keys`](Self::partition_keys).
    ///
    /// # Errors
    /// [`SinkError::invalid_record`] if the format cannot represent the value.
    fn partition(&self, keys: &[ArrayRef], row: usize) -> Result<Partition, SinkError>;

    /// Encodes a finished file's statistics for [`DataFile::statistics`].
    ///
    /// # Errors
    /// Any error stops the job.
    fn statistics(&self, rows: u64, columns: &[ColumnStatistics]) -> Result<Value, SinkError>;
}

/// A column for [`Table::add_columns`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct NewColumn {
    /// The path of the enclosing struct, or empty. A list's element is `element`, and a map's value is `value`.
    pub parent: Vec<String>,
    /// The name and the type.
    pub field: Field,
}

/// The partition of a data file.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Partition {
    /// The directory, in the form of [`DataFile::path`]. [`partition_directory`] builds a segment.
    pub directory: String,
    /// The values, in the format's own encoding.
    pub values: Value,
}

impl Partition {
    /// Creates a partition. An empty `directory` is the table's own.
    pub fn new(directory: String, values: Value) -> Self {
        Self { directory, values }
    }
}

/// A short `name=value` path segment that needs no escaping. It is lossy: readers take the values from table metadata.
pub fn partition_directory(name: &str, value: Option<&str>) -> String {
    let clean = |text: &str| -> String {
        text.chars().take(48).map(|c| if c.is_ascii_alphanumeric() || "-.".contains(c) { c } else { '_' }).collect()
    };
    // SeaweedFS's table buckets require an identifier and a value that is not empty.
    let prefix = if name.chars().next().is_none_or(|c| c.is_ascii_digit()) { "c" } else { "" };
    let value = match value {
        None => "__HIVE_DEFAULT_PARTITION__",
        Some("") => "__EMPTY__",
        Some(value) => value,
    };
    format!("{prefix}{}={}", clean(name).replace(['-', '.'], "_"), clean(value))
}

/// One Parquet file of a transaction.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DataFile {
    /// The final path, without URL encoding. It is relative to the table unless [`Table::locate`] accepts other forms.
    pub path: String,
    /// The size in bytes.
    pub bytes: u64,
    /// The number of rows.
    pub rows: u64,
    /// [`Partition::values`].
    pub partition: Value,
    /// The result of [`Layout::statistics`], as JSON text.
    pub statistics: Box<RawValue>,
}

/// A request to publish one transaction. Its files are already at their final paths.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Append {
    /// The name under which the head is stored: `ratified.<sink>.<client>`.
    pub key: String,
    /// The new head.
    pub txn_id: TxnId,
    /// [`Layout::stored`] at the time of staging.
    pub layout: Value,
    /// At least one file.
    pub files: Arc<[DataFile]>,
    /// The key and the value of a record of the table's [`Pins`], which is set with the head.
    pub record: Option<(String, String)>,
}

/// The known outcome of [`Table::append`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Attempt {
    /// The request was accepted.
    Applied,
    /// The table changed first.
    Conflict,
}
