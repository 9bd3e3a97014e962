//! The schema of the committed output. Each Parquet file carries it, so it changes only with a commit. Blocks.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use ratified::{
    author::sync_dir,
    object_store::arrow::{
        parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder,
        schema::{self as arrow, Field},
    },
};

use super::{
    schema::{Column, Schema},
    types::ColumnType,
};

const METADATA_KEY: &str = "ratified.ingest";

pub(super) fn to_arrow(schema: &Schema) -> arrow::Schema {
    let fields: Vec<_> =
        schema.columns.iter().map(|column| Field::new(&column.name, column.kind.data_type(), true)).collect();
    let stored = serde_json::to_string(schema).ok().filter(|_| schema.is_typed());
    arrow::Schema::new_with_metadata(fields, HashMap::from_iter(stored.map(|json| (METADATA_KEY.to_owned(), json))))
}

/// A file without the metadata has text columns, or is from release 0.3.0.
fn from_arrow(found: &arrow::Schema) -> Result<Schema> {
    if let Some(json) = found.metadata().get(METADATA_KEY) {
        return Ok(serde_json::from_str(json)?);
    }
    let column = |field: &arrow::FieldRef| {
        let kind = ColumnType::of_data_type(field.data_type()).context("it has a column that ingest does not write")?;
        let is_declared = matches!(kind, ColumnType::Integer | ColumnType::Double);
        Ok(Column { name: field.name().clone(), kind, is_declared, is_padded: false })
    };
    let columns: Vec<_> = found.fields().iter().map(column).collect::<Result<_>>()?;
    Ok(Schema::new(columns.iter().any(|column| column.kind != ColumnType::Text), columns))
}

/// Outlasts files that a consumer removes.
fn copy_path(output_dir: &Path) -> PathBuf {
    output_dir.join("_state/schema.json")
}

/// `None` before the first row. `is_first` means that the job has no position, so a copy is left from a failed run.
pub(super) fn load(output_dir: &Path, is_first: bool) -> Result<Option<Schema>> {
    let path = copy_path(output_dir);
    let failed = || format!("cannot read {}; restore or remove it", path.display());
    let copy: Option<Schema> = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        content => serde_json::from_slice(&content.with_context(failed)?).with_context(failed)?,
    };
    Ok(match of_newest_file(&output_dir.join("parquet"))? {
        Some(published) => Some(copy.filter(|copy| copy.extends(&published)).unwrap_or(published)),
        None => copy.filter(|_| !is_first),
    })
}

/// A file's name has its slot, and then its transaction id, which grows with time.
fn of_newest_file(dir: &Path) -> Result<Option<Schema>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.with_context(|| format!("cannot list {}", dir.display()))?,
    };
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<_> =
        names.filter(|name| name.ends_with(".parquet") && name.starts_with(|c: char| c.is_ascii_digit())).collect();
    names.sort_unstable_by(|one, other| other.get(6..).cmp(&one.get(6..)));
    for path in names.iter().map(|name| dir.join(name)) {
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file,
        };
        let read = || from_arrow(ParquetRecordBatchReaderBuilder::try_new(file?)?.schema());
        return read()
            .map(Some)
            .with_context(|| format!("cannot read the schema of {}; restore or remove it", path.display()));
    }
    Ok(None)
}

/// Replaces the copy atomically and durably.
pub(super) fn save_copy(output_dir: &Path, schema: &Schema) -> Result<()> {
    let path = copy_path(output_dir);
    let save = || -> Result<()> {
        let dir = path.parent().unwrap_or(&path);
        fs::create_dir_all(dir)?;
        let file = tempfile::NamedTempFile::new_in(dir)?;
        serde_json::to_writer_pretty(&file, schema)?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        Ok(sync_dir(dir)?)
    };
    save().with_context(|| format!("cannot write {}", path.display()))
}
