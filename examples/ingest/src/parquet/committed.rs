//! Reads and stores the schema of the committed output. Each Parquet file carries the schema in its metadata, so it
//! changes only with a commit. The functions in this file block.

use std::{
    collections::HashMap,
    fs::{self, File},
    io,
    panic::resume_unwind,
    path::Path,
    sync::LazyLock,
    thread,
};

use anyhow::{Context as _, Result, anyhow};
use ratified::object_store::arrow::{
    parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder,
    schema::{self as arrow, Field},
};

use tokio::runtime::{Builder, Runtime};

use super::{
    schema::{Column, Schema},
    types::ColumnType,
};
use crate::destination::Destination;

const METADATA_KEY: &str = "ratified.ingest";

pub(super) fn to_arrow(schema: &Schema) -> arrow::Schema {
    let fields: Vec<_> =
        schema.columns.iter().map(|column| Field::new(&column.name, column.kind.data_type(), true)).collect();
    let stored = serde_json::to_string(schema).ok().filter(|_| schema.is_typed());
    arrow::Schema::new_with_metadata(fields, HashMap::from_iter(stored.map(|json| (METADATA_KEY.to_owned(), json))))
}

/// Recovers the schema from a file. A file without the metadata has only text columns, or is from release 0.3.0.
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

/// A copy of the schema, which remains if a consumer removes the Parquet files.
const COPY: &str = "_state/schema.json";

/// Runs a future to completion on another thread, because the current one may belong to the job's runtime.
fn block_on<T: Send>(work: impl Future<Output = Result<T>> + Send) -> Result<T> {
    static RUNTIME: LazyLock<io::Result<Runtime>> =
        LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).enable_all().build());
    let runtime = RUNTIME.as_ref().map_err(|error| anyhow!("cannot start a thread: {error}"))?;
    thread::scope(|scope| scope.spawn(|| runtime.block_on(work)).join()).unwrap_or_else(|panic| resume_unwind(panic))
}

/// Returns the committed schema, or `None` if no row is committed.
///
/// `is_first` means that the job has no position. A copy without any Parquet file is then left from a failed run.
pub(super) fn load(destination: &Destination, is_first: bool) -> Result<Option<Schema>> {
    let failed = || format!("cannot read {}; restore or remove it", destination.path.join(COPY).display());
    // A crash can leave a new copy empty.
    let copy = block_on(destination.read(COPY)).with_context(failed)?.filter(|json| !json.is_empty());
    let copy: Option<Schema> = copy.map(|json| serde_json::from_slice(&json)).transpose().with_context(failed)?;
    let published = match destination {
        #[cfg(feature = "s3")]
        Destination { bucket: Some(bucket), .. } => block_on(of_newest_object(bucket))?,
        Destination { path, .. } => of_newest_file(&path.join("parquet"))?,
    };
    Ok(match published {
        Some(published) => Some(copy.filter(|copy| copy.extends(&published)).unwrap_or(published)),
        None => copy.filter(|_| !is_first),
    })
}

/// Returns the schema of the newest object. It downloads only the footer.
#[cfg(feature = "s3")]
async fn of_newest_object(bucket: &crate::bucket::Bucket) -> Result<Option<Schema>> {
    use ratified::object_store::{
        arrow::parquet::{arrow::parquet_to_arrow_schema, file::metadata::ParquetMetaDataReader},
        committed_objects,
        store::ObjectStoreExt as _,
    };

    let objects = committed_objects(&bucket.store, &bucket.prefix, &"parquet".parse()?).await?;
    let Some(newest) = objects.iter().max_by_key(|object| object.txn_id) else { return Ok(None) };
    let read = async {
        let end = newest.bytes.saturating_sub(8);
        let length = bucket.store.get_range(&newest.location, end..end + 4).await?;
        let length = u32::from_le_bytes(length.as_ref().try_into()?);
        let footer = bucket.store.get_range(&newest.location, end.saturating_sub(length.into())..end).await?;
        let metadata = ParquetMetaDataReader::decode_metadata(&footer)?;
        let file = metadata.file_metadata();
        from_arrow(&parquet_to_arrow_schema(file.schema_descr(), file.key_value_metadata())?)
    };
    read.await.map(Some).with_context(|| format!("cannot read the schema of {}; restore or remove it", newest.location))
}

/// Returns the schema of the newest file. A name has the writer's slot, then a transaction id that grows with time.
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

pub(super) fn save_copy(destination: &Destination, schema: &Schema) -> Result<()> {
    block_on(destination.write(COPY, &serde_json::to_vec_pretty(schema)?))
}
