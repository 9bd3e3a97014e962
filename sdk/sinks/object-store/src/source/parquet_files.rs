//! Lists, identifies and opens the files of a Parquet source. Everything here blocks.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    sync::Arc,
};

use arrow_array::{ArrayRef, RecordBatch, StringArray};
use arrow_schema::{ArrowError, DataType, Field, Schema, SchemaRef};
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder};
use ratified_runtime::{Cause, job::OwnFiles};

const BATCH_BYTES: i64 = 512 * 1024;
const MAX_BATCH_ROWS: i64 = 8192;
const MAX_FOOTER_BYTES: u32 = 256 << 20;

/// A file, as it was when it was listed.
#[derive(Debug, Clone)]
pub(super) struct Listed {
    pub(super) path: Arc<Path>,
    pub(super) bytes: u64,
    /// The checksum of its footer, which has the size and the bounds of every column chunk.
    footer: u32,
    /// Identifies this file and all before it.
    pub(super) chain: u32,
    /// The `name=value` directories between the source's root and the file.
    partitions: Vec<(String, Option<String>)>,
}

fn failed(path: &Path, error: impl std::fmt::Display) -> Cause {
    Cause::new(format!("cannot read {}: {error}", path.display()))
}

/// The files that a path or glob names, in the order of their paths. Names that start with `.` or `_` are left out below
/// the part that was given literally.
pub(super) fn list(path: &Path, own: &OwnFiles) -> Result<Vec<Listed>, Cause> {
    let root = path.ancestors().find(|root| root.exists()).unwrap_or(Path::new(""));
    let mut paths = if path.is_file() { vec![path.to_owned()] } else { expand(path, root)? };
    let own = own.around(&Path::new(".").join(root).canonicalize().map_err(|error| failed(path, error))?);
    paths.retain(|path| !path.canonicalize().is_ok_and(|path| own.contains(&path)));
    if paths.is_empty() && !path.exists() {
        return Err(failed(path, "no file matches; check the path or the glob"));
    }
    paths.sort_unstable();
    let mut chain = crc32fast::Hasher::new();
    let identify = |path: PathBuf| {
        let name = path.strip_prefix(root).unwrap_or(&path);
        let (bytes, footer) =
            File::open(&path).and_then(|file| identify(&file)).map_err(|error| failed(&path, error))?;
        chain.update(&[name.as_os_str().as_encoded_bytes(), &bytes.to_le_bytes(), &footer.to_le_bytes()].concat());
        let partitions = name.parent().into_iter().flatten().filter_map(|level| partition(level.to_str()?)).collect();
        Ok(Listed { partitions, path: path.into(), bytes, footer, chain: chain.clone().finalize() })
    };
    paths.into_iter().map(identify).collect()
}

fn expand(path: &Path, root: &Path) -> Result<Vec<PathBuf>, Cause> {
    let rest = if path.is_dir() { Path::new("**/*") } else { path.strip_prefix(root).unwrap_or(path) };
    let pattern = Path::new(&glob::Pattern::escape(&root.to_string_lossy())).join(rest);
    let is_hidden = |path: &Path| {
        let mut levels = path.strip_prefix(root).unwrap_or(path).iter();
        levels.any(|level| {
            matches!(level.as_encoded_bytes(), [b'.' | b'_', ..]) && !level.as_encoded_bytes().contains(&b'=')
        })
    };
    let mut paths = Vec::new();
    for found in glob::glob(&pattern.to_string_lossy()).map_err(|error| failed(path, error))? {
        let found = found.map_err(|error| failed(path, error))?;
        // The glob crate drops a leading `./`.
        let found = if found.starts_with(root) { found } else { Path::new(".").join(found) };
        if !is_hidden(&found) && !found.is_dir() {
            paths.push(found);
        }
    }
    let dirs: std::collections::BTreeSet<_> = paths.iter().flat_map(|path| path.ancestors().skip(1)).collect();
    let table = dirs.into_iter().find(|dir| is_table(dir)).map(Path::to_owned);
    match table {
        Some(table) => Err(failed(
            &table,
            "it is a Delta Lake or Iceberg table, whose files include deleted rows; export the table first",
        )),
        None => Ok(paths),
    }
}

fn is_table(dir: &Path) -> bool {
    let mut metadata = dir.join("metadata").read_dir().into_iter().flatten().flatten();
    dir.join("_delta_log").is_dir()
        || metadata.any(|entry| entry.file_name().to_string_lossy().ends_with(".metadata.json"))
}

fn partition(level: &str) -> Option<(String, Option<String>)> {
    let decode = |text| percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (name, value) = level.split_once('=')?;
    Some((decode(name), (value != "__HIVE_DEFAULT_PARTITION__").then(|| decode(value))))
}

/// The file's length, and the checksum of its footer.
fn identify(mut file: &File) -> io::Result<(u64, u32)> {
    let invalid =
        || io::Error::other("it is not a complete Parquet file; wait until it is written, or leave it out with a glob");
    let mut tail = [0; 8];
    let bytes = file.seek(SeekFrom::End(-8)).map_err(|_| invalid())? + 8;
    file.read_exact(&mut tail)?;
    let [a, b, c, d, b'P', b'A', b'R', b'1'] = tail else { return Err(invalid()) };
    let length =
        Some(u32::from_le_bytes([a, b, c, d])).filter(|length| *length <= MAX_FOOTER_BYTES).ok_or_else(invalid)?;
    file.seek(SeekFrom::End(-8 - i64::from(length))).map_err(|_| invalid())?;
    let mut footer = vec![0; length as usize];
    file.read_exact(&mut footer)?;
    Ok((bytes, crc32fast::hash(&footer)))
}

pub(super) struct OpenFile {
    pub(super) listed: Listed,
    pub(super) rows: u64,
    pub(super) schema: SchemaRef,
    reader: ParquetRecordBatchReader,
    /// The values of the columns that come from the path.
    constants: Vec<Option<String>>,
    file: File,
}

impl OpenFile {
    pub(super) fn at(listed: &Listed, row: u64) -> Result<Self, Cause> {
        let failed = |error: &dyn std::fmt::Display| failed(&listed.path, error);
        let file = File::open(&listed.path).map_err(|error| failed(&error))?;
        let builder = ParquetRecordBatchReaderBuilder::try_new(file.try_clone().map_err(|error| failed(&error))?);
        let builder = builder.map_err(|error| failed(&error))?;
        let (mut rows, mut skipped, mut groups, mut row_bytes) = (0, 0, Vec::new(), 1);
        for (index, group) in builder.metadata().row_groups().iter().enumerate() {
            rows += group.num_rows().unsigned_abs();
            if rows <= row {
                skipped = rows
            } else {
                groups.push(index)
            }
            // A dictionary hides the size of the values.
            let decoded =
                group.columns().iter().map(|chunk| chunk.unencoded_byte_array_data_bytes().unwrap_or(0)).sum();
            row_bytes = row_bytes.max(group.total_byte_size().max(decoded) / group.num_rows().max(1));
        }
        let own = builder.schema().clone();
        let added = listed.partitions.iter().filter(|(name, _)| own.fields().find(name).is_none());
        let (names, constants): (Vec<_>, _) = added.cloned().unzip();
        let fields = own
            .fields()
            .iter()
            .cloned()
            .chain(names.into_iter().map(|name| Field::new(name, DataType::Utf8, true).into()));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let batch_rows = (BATCH_BYTES / row_bytes).clamp(1, MAX_BATCH_ROWS) as usize;
        let builder = builder.with_row_groups(groups).with_offset((row - skipped) as usize).with_batch_size(batch_rows);
        let reader = builder.build().map_err(|error| failed(&error))?;
        let open = Self { listed: listed.clone(), rows, schema, reader, constants, file };
        open.check().map(|()| open)
    }

    /// Fails if the file was overwritten.
    fn check(&self) -> Result<(), Cause> {
        let is_same = identify(&self.file).is_ok_and(|found| found == (self.listed.bytes, self.listed.footer));
        is_same
            .then_some(())
            .ok_or_else(|| failed(&self.listed.path, "it has changed since the job started; run the job again"))
    }

    pub(super) fn next(&mut self) -> Result<Option<RecordBatch>, Cause> {
        let Some(batch) = self.reader.next() else { return self.check().map(|()| None) };
        let complete = |batch: RecordBatch| -> Result<_, ArrowError> {
            let repeat = |value: &Option<String>| -> ArrayRef {
                Arc::new(StringArray::from(vec![value.as_deref(); batch.num_rows()]))
            };
            let columns = batch.columns().iter().cloned().chain(self.constants.iter().map(repeat));
            RecordBatch::try_new(self.schema.clone(), columns.collect())
        };
        batch
            .and_then(complete)
            .map(Some)
            .map_err(|error| failed(&self.listed.path, format!("{error}; restore the file")))
    }
}
