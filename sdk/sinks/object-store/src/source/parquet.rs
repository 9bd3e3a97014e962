//! Parquet files as the source of a job.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use async_trait::async_trait;
use ratified_runtime::{
    Cause, RecordSize, UnknownFields,
    author::Version,
    job::{
        DeadLetter, JobError, JobSource, OwnFiles, Read, Relocate, Relocation, Runner, Source, SourceCapabilities,
        SourceProgress, parse_json_line,
    },
};
use serde::{Deserialize, Serialize};

use super::{
    ARRAY_OVERHEAD_BYTES, convert_records,
    parquet_files::{self, Listed, OpenFile},
};
use crate::arrow::{data_bytes, row::json_rows};

/// Reads a Parquet file, a directory or a glob as Arrow batches, in the order of the paths.
///
/// Files are listed when the job starts. A later run continues with new files whose paths sort last, and stops if any
/// other file was added, changed or removed. Hive partitions in the paths become text columns.
pub struct ParquetSource {
    path: PathBuf,
    own: OwnFiles,
    files: Option<Arc<[Listed]>>,
    position: ParquetPosition,
    /// The file of the position.
    open: Option<OpenFile>,
    /// Rows of that file that are decoded, but not returned yet.
    rest: Option<RecordBatch>,
    is_split: bool,
    bytes_read: u64,
}

/// A position between two rows of a [`ParquetSource`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParquetPosition {
    version: Version<1>,
    /// The files that were opened.
    files: usize,
    /// Identifies those files.
    checksum: u32,
    /// The rows read from the last of them.
    rows: u64,
}

/// Consecutive rows of a Parquet file.
#[derive(Debug, Clone)]
pub struct ParquetRecord {
    batch: RecordBatch,
    path: Arc<Path>,
    /// The number of the first row in its file, from 1.
    row: u64,
}

impl ParquetRecord {
    /// The rows.
    pub fn batch(&self) -> &RecordBatch {
        &self.batch
    }
}

impl fmt::Debug for ParquetSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ParquetSource").field("path", &self.path).finish_non_exhaustive()
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Cause> + Send + 'static) -> Result<T, Cause> {
    tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| Cause::new(format!("cannot decode a Parquet file: {error}")))?
}

impl ParquetSource {
    /// Creates the source. Files are opened when the job starts.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let (own, files, position, open, rest, is_split, bytes_read) = Default::default();
        Self { path: path.into(), own, files, position, open, rest, is_split, bytes_read }
    }

    /// The schema of the first file's batches. This blocks.
    ///
    /// # Errors
    /// There is no file, or one is unreadable.
    pub fn schema(&self) -> Result<SchemaRef, Cause> {
        let files = parquet_files::list(&self.path, &self.own)?;
        let first = files.first().ok_or_else(|| Cause::new(format!("{} has no Parquet file", self.path.display())))?;
        Ok(OpenFile::at(first, 0)?.schema)
    }

    async fn files(&mut self) -> Result<Arc<[Listed]>, Cause> {
        if let Some(files) = &self.files {
            return Ok(files.clone());
        }
        let (path, own) = (self.path.clone(), self.own.clone());
        Ok(self.files.insert(blocking(move || parquet_files::list(&path, &own)).await?.into()).clone())
    }

    /// Opens the last of this many files at a row.
    async fn open(&mut self, files: usize, rows: u64) -> Result<Option<OpenFile>, Cause> {
        let all = self.files().await?;
        let Some(listed) = files.checked_sub(1).and_then(|last| all.get(last)).cloned() else { return Ok(None) };
        blocking(move || OpenFile::at(&listed, rows)).await.map(Some)
    }

    async fn next_batch(&mut self) -> Result<Option<RecordBatch>, Cause> {
        loop {
            if let Some(mut open) = self.open.take() {
                let (batch, open) = blocking(move || Ok((open.next()?, open))).await?;
                self.open = Some(open);
                if batch.is_some() {
                    return Ok(batch);
                }
            }
            let files = self.position.files + 1;
            let Some(next) = self.open(files, 0).await? else { return Ok(None) };
            self.position = ParquetPosition { version: Version, files, checksum: next.listed.chain, rows: 0 };
            self.open = Some(next);
        }
    }
}

#[async_trait]
impl Source for ParquetSource {
    type Record = ParquetRecord;
    type Position = ParquetPosition;

    async fn seek(&mut self, position: Option<&ParquetPosition>) -> Result<(), Cause> {
        let (position, files) = (position.cloned().unwrap_or_default(), self.files().await?);
        let last = position.files.checked_sub(1);
        if last.is_some_and(|last| files.get(last).is_none_or(|listed| listed.chain != position.checksum)) {
            return Err(Cause::new(format!(
                "the first {} files of {} are not those that the job has read: one was changed or removed, or a new one \
                 sorts before them. Restore them and give new files later names, or use `seek --to start` or `seek --to end`",
                position.files,
                self.path.display()
            )));
        }
        (self.open, self.rest) = (self.open(position.files, position.rows).await?, None);
        self.position = position;
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<ParquetRecord>, Cause> {
        let batch = match self.rest.take() {
            Some(rest) => Some(rest),
            None => self.next_batch().await?,
        };
        let Some((batch, open)) = batch.zip(self.open.as_ref()) else { return Ok(Read::End) };
        let (all, first) = (batch.num_rows(), self.position.rows + 1);
        let (each, rows) = if self.is_split { (1, all.min(max_records)) } else { (all.max(1), all) };
        let record = |start| ParquetRecord {
            batch: batch.slice(start, each),
            path: open.listed.path.clone(),
            row: first + start as u64,
        };
        let records = (0..rows).step_by(each).map(record).collect();
        self.bytes_read += data_bytes(&batch.slice(0, rows)) as u64;
        self.position.rows += rows as u64;
        self.rest = (rows < all).then(|| batch.slice(rows, all - rows));
        Ok(Read::Records(records))
    }

    fn position(&self) -> ParquetPosition {
        self.position.clone()
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().bounded(true).can_rewind(true).splits_records(true)
    }

    ratified_runtime::deprecated_flags!(source);

    fn split_records(&mut self, is_split: bool) {
        self.is_split = is_split;
    }

    /// A second read may end its batches at other rows.
    fn copy_record(&self, record: &ParquetRecord) -> Option<ParquetRecord> {
        (!self.is_split).then(|| record.clone())
    }

    fn record_size(&self, ParquetRecord { batch, .. }: &ParquetRecord) -> Option<RecordSize> {
        Some(RecordSize::new(batch.num_rows() as u64, data_bytes(batch) + ARRAY_OVERHEAD_BYTES * batch.num_columns()))
    }

    fn progress(&self) -> SourceProgress {
        let sizes = || self.files.iter().flat_map(|files| files.iter()).map(|listed| listed.bytes);
        let unread = self.open.as_ref().map_or(0, |open| {
            let rows = open.rows.saturating_sub(self.position.rows);
            (u128::from(open.listed.bytes) * u128::from(rows) / u128::from(open.rows.max(1))) as u64
        });
        let lag = unread + sizes().skip(self.position.files).sum::<u64>();
        SourceProgress::default().bytes_read(self.bytes_read).total_bytes(sizes().sum::<u64>()).lag_bytes(lag)
    }

    fn describe(&self, position: &ParquetPosition) -> String {
        let listed = self.files.as_ref().and_then(|files| files.get(position.files.checked_sub(1)?));
        format!("{} row {}", listed.map_or(&*self.path, |listed| &listed.path).display(), position.rows)
    }

    fn exclude(&mut self, own: &OwnFiles) {
        self.own = own.clone();
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&ParquetPosition>,
    ) -> Result<Option<Relocation<ParquetPosition>>, Cause> {
        match request {
            Relocate::Start => Ok(committed.map(|_| Relocation::back(None, "reads all files again"))),
            Relocate::End => {
                let files = self.files().await?.len();
                let Some(last) = self.open(files, 0).await? else { return Ok(None) };
                let end = ParquetPosition { version: Version, files, checksum: last.listed.chain, rows: last.rows };
                Ok((committed != Some(&end))
                    .then(|| Relocation::forward(end, format!("skips the unread rows of all {files} files"))))
            }
            Relocate::PastLoss | Relocate::PastFailure => Ok(None),
            _ => Err(Cause::new("a Parquet source can seek only to the start or the end")),
        }
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<ParquetRecord, Cause> {
        let (name, row) = letter.position.rsplit_once(" row ").unwrap_or_default();
        let files = self.files().await?;
        let index = files.iter().position(|listed| *listed.path == *Path::new(name)).unwrap_or(files.len());
        let gone = || Cause::invalid_record(format!("{name:?} is not a file of the source, so its schema is unknown"));
        let OpenFile { schema, listed, .. } = self.open(index + 1, 0).await?.ok_or_else(gone)?;
        let value: serde_json::Value = parse_json_line(&letter.content).map_err(Cause::invalid_record)?;
        let batch = convert_records(&schema, &[value], UnknownFields::Reject).map_err(Cause::invalid_record)?;
        Ok(ParquetRecord { batch, path: listed.path, row: row.parse().unwrap_or(0) })
    }
}

#[async_trait]
impl JobSource for ParquetSource {
    type Source = Self;
    type Value = RecordBatch;

    fn value(record: ParquetRecord) -> Result<RecordBatch, DeadLetter> {
        Ok(record.batch)
    }

    fn value_ref(record: &ParquetRecord) -> Option<&RecordBatch> {
        Some(&record.batch)
    }

    fn dead_letter(record: &ParquetRecord, reason: String) -> DeadLetter {
        DeadLetter::new(format!("{} row {}", record.path.display(), record.row), json_rows(&record.batch), reason)
    }

    async fn run(self, job: Runner<Self>) -> Result<(), JobError> {
        job.run(self).await
    }
}
