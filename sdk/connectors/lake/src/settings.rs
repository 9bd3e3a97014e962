//! A sink's settings, and their validation.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use arrow_schema::{DataType, SchemaRef};
use object_store::path::Path;
use parquet::basic::Compression;
use ratified_runtime::{Cause, SinkError, author::UnknownFields};

use crate::{columns::Declared, hooks::Hooks, storage::Storage};

pub(crate) const DEFAULT_NAME: &str = "default";
pub(crate) const DEFAULT_FILE_BYTES: u64 = 128 << 20;
/// S3 uploads and copies at most 5 GiB in one request.
pub(crate) const MAX_FILE_BYTES: u64 = 2 << 30;
pub(crate) const MIN_MEMORY_BYTES: usize = 4 << 20;

type Derive = fn(&[(&str, DataType)]) -> Result<SchemaRef, Cause>;

#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) name: String,
    pub(crate) create: Option<Result<SchemaRef, SinkError>>, // The schema with which a missing table is created.
    /// Set if `create` comes from the record type.
    pub(crate) derive: Option<Derive>,
    pub(crate) column_types: Vec<(String, DataType)>,
    pub(crate) partition_by: Vec<String>,
    pub(crate) table_id: Option<String>,
    pub(crate) staging_prefix: Option<String>,
    pub(crate) staging_location: Option<String>,
    pub(crate) staging_options: Vec<(String, String)>,
    pub(crate) staging_storage: Arc<OnceLock<Result<Storage, SinkError>>>,
    pub(crate) unknown_fields: UnknownFields,
    pub(crate) file_bytes: Option<u64>,
    pub(crate) memory_bytes: usize,
    pub(crate) compression: Option<Compression>,
    pub(crate) commit_interval: Duration,
    pub(crate) keep_receipts: usize,
    pub(crate) keep_receipts_for: Duration,
    pub(crate) hooks: Hooks, // These let a test observe steps and change requests.
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            name: DEFAULT_NAME.to_owned(),
            create: None,
            derive: None,
            column_types: Vec::new(),
            partition_by: Vec::new(),
            table_id: None,
            staging_prefix: None,
            staging_location: None,
            staging_options: Vec::new(),
            staging_storage: Arc::default(),
            unknown_fields: UnknownFields::Stop,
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
    pub(crate) fn declared(&self) -> Declared<'_> {
        Declared {
            schema: self.create.as_ref().and_then(|schema| schema.as_ref().ok()),
            columns: &self.column_types,
            may_be_missing: self.unknown_fields == UnknownFields::Add,
        }
    }

    pub(crate) fn staging_storage(&self) -> Result<Option<Storage>, SinkError> {
        let open = |location: &String| {
            let opened = || Storage::open_named("staging_location", location, &self.staging_options);
            self.staging_storage.get_or_init(opened).clone()
        };
        self.staging_location.as_ref().map(open).transpose()
    }

    pub(crate) fn derive_schema(&mut self) {
        let declared: Vec<_> = self.column_types.iter().map(|(name, kind)| (name.as_str(), kind.clone())).collect();
        if let Some(derive) = self.derive {
            self.create = Some(derive(&declared).map_err(SinkError::Rejected));
        }
    }

    pub(crate) fn validate(&self) -> Result<(), String> {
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
        if self.staging_location.is_some() && self.staging_prefix.is_some() {
            return Err("staging_location and staging_prefix are both set; remove one".to_owned());
        }
        if self.staging_location.is_none() && !self.staging_options.is_empty() {
            return Err("staging_option applies only to a staging_location; set one, or remove it".to_owned());
        }
        match &self.staging_prefix {
            Some(prefix) if !Path::parse(prefix).is_ok_and(|path| !path.is_root()) => Err(format!(
                "invalid staging_prefix {prefix:?}; use a key prefix in the table's bucket, or an absolute directory"
            )),
            _ => Ok(()),
        }
    }
}
