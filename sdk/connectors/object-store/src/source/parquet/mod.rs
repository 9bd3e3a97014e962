//! Parquet files as the source of a job. The directory source decides which files are read.

mod file;
mod footer;
mod letter;
mod limits;
mod partitions;
mod position;
mod sizing;
mod types;

use std::{
    fmt,
    fs::File,
    path::{Path, PathBuf},
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use arrow_array::RecordBatch;
use arrow_schema::{FieldRef, Schema, SchemaRef};
use async_trait::async_trait;
use ratified_files::{DirectoryPosition, DirectorySource, OnRewrite, spi::FileRecord};
use ratified_protocol::looks_like_url;
use ratified_runtime::{
    Cause, RecordSize,
    job::{
        DeadLetter, JobError, JobInput, JobSource, Read, Relocate, Relocation, Source, SourceCapabilities,
        SourceProgress,
    },
    spi::{DeadLetterExt as _, JobHooks, JobInfo, LagProbe, Replay, Runner, SourceHooks},
};

use self::file::ParquetFile;
pub use self::position::ParquetPosition;
use crate::{InBucket, arrow::row::json_rows};

/// Reads a Parquet file, a directory, a glob or an [`s3://` URL](InBucket) as Arrow batches.
///
/// Needs the feature `parquet`.
///
/// It treats files as a [`DirectorySource`] does: each is read once, whatever its name, and may be removed once it is
/// loaded. Hive partitions in the paths become text columns, which a sink converts to the types of its own.
///
/// # Files
///
/// - Every name that starts with `.` or `_` is skipped.
/// - A file without a footer counts as an upload, and waits for `settle_time`. If the source names only that file, it
///   is an error at once.
/// - A wrong page checksum or row count stops the job. Restore the file that the error names, and the job continues in
///   it.
/// - A Parquet file cannot grow. A replacement with another first row is a new delivery, and is read in full.
/// - A replacement with the same first row stops the job, even if it only adds columns, unless `on_rewrite` is
///   `ReadAgain`.
///
/// # Batches
///
/// A batch has about 512 KiB of decoded values, or 1 KiB per column if that is more. It has at least one whole row. The
/// reader also holds the file's metadata, and the dictionary and one page of each column.
///
/// A file is a bad file if it has more than 100,000 columns, a footer above 256 MiB, or a page above
/// [`max_page_bytes`](Self::max_page_bytes).
///
/// | In the file or its path | In the batch |
/// |---|---|
/// | A directory such as `day=2026-01-01` | A text column, unless the file has a column of that name |
/// | `INT96`, as Spark writes it | A timestamp in UTC, in microseconds. It can also fill a column without a zone |
/// | `INT96` of another writer | The same, but in nanoseconds if all times of the file are in the years 1678 to 2261 |
/// | `INTERVAL` | `Interval(MonthDayNano)` |
/// | `ENUM` | Text |
///
/// If the source's own path spells out a partition directory, a sink without that column leaves it out.
///
/// A dead letter holds its row as a JSON object, and the schema, so `redrive` does not need the file. A schema of more
/// than about 500 columns is left out, and `redrive` then reads it from the file.
///
/// # Schemas
///
/// `schema()` returns the first file's schema. If files are removed from the directory, give the sink a fixed schema,
/// so that it does not depend on which file is first.
pub struct ParquetSource {
    path: PathBuf,
    files: DirectorySource<RecordBatch>,
    follows: bool,
    /// Shared with the function that opens the files.
    max_page_bytes: Arc<AtomicU64>,
    /// A position of version 1, which counts files and has no `directory`, and its equivalent in the current format.
    migrated: Option<(ParquetPosition, DirectoryPosition)>,
    /// Nothing was read since a seek to that position, so `position` still returns it. After the next read, the job
    /// sees the equivalent as progress, and commits it.
    is_unmigrated: bool,
}

/// Consecutive rows of a Parquet file.
#[derive(Debug, Clone)]
pub struct ParquetRecord(Rows);

#[derive(Debug, Clone)]
enum Rows {
    Read(FileRecord<RecordBatch>),
    /// The row of a dead letter, and its position.
    Redriven(RecordBatch, String),
}

impl ParquetRecord {
    /// The rows. There are none in the record of a file that was [set aside](ParquetSource::set_aside_bad_files).
    pub fn batch(&self) -> &RecordBatch {
        static EMPTY: LazyLock<RecordBatch> = LazyLock::new(|| RecordBatch::new_empty(Arc::new(Schema::empty())));
        ParquetSource::value_ref(self).unwrap_or(&EMPTY)
    }
}

impl fmt::Debug for ParquetSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ParquetSource").field("path", &self.path).finish_non_exhaustive()
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T, Cause> + Send + 'static) -> Result<T, Cause> {
    tokio::task::spawn_blocking(work).await.map_err(Cause::new)?
}

/// Blocks. `summarize` fails for an incomplete file. `given` is the source's own path or glob.
fn schema_of(path: &Path, given: &Path) -> Result<SchemaRef, Cause> {
    let opened = File::open(path).and_then(|file| {
        (footer::LAYOUT.summarize)(&file, false)?;
        ParquetFile::open(path, file, given)
    });
    opened.map(|file| file.schema).map_err(|error| Cause::new(format!("{}: {error}", path.display())))
}

impl ParquetSource {
    /// Creates the source. Files are opened when the job starts.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let given = path.clone();
        let max_page_bytes = Arc::new(AtomicU64::new(limits::DEFAULT_MAX_PAGE_BYTES));
        let limit = max_page_bytes.clone();
        let open = move |path: &Path, file| ParquetFile::open(path, file, &given)?.checked(limit.load(Relaxed));
        let files = DirectorySource::of_rows(path.clone(), &footer::LAYOUT, open);
        let files = if looks_like_url(&path) && !path.exists() { files.s3() } else { files };
        Self { path, files, follows: false, max_page_bytes, migrated: None, is_unmigrated: false }
    }

    /// Waits for more files instead of ending.
    #[must_use]
    pub fn follow(self, follows: bool) -> Self {
        Self { files: self.files.follow(follows), follows, ..self }
    }

    /// Sets how long an incomplete file must be unchanged before it is an error. See [`DirectorySource::settle_time`].
    #[must_use]
    pub fn settle_time(self, time: Duration) -> Self {
        Self { files: self.files.settle_time(time), ..self }
    }

    /// Sets what happens when a file that was read is replaced or overwritten.
    #[must_use]
    pub fn on_rewrite(self, rule: OnRewrite) -> Self {
        Self { files: self.files.on_rewrite(rule), ..self }
    }

    /// Turns a damaged file into one dead letter, and continues. See [`DirectorySource::set_aside_bad_files`].
    #[must_use]
    pub fn set_aside_bad_files(self, sets_aside: bool) -> Self {
        Self { files: self.files.set_aside_bad_files(sets_aside), ..self }
    }

    /// Limits the uncompressed size of a page or a dictionary, which is decoded whole. Default: 256 MiB.
    #[must_use]
    pub fn max_page_bytes(self, bytes: u64) -> Self {
        self.max_page_bytes.store(bytes, Relaxed);
        self
    }

    /// Sets the pause between listings. See [`DirectorySource::poll_interval`].
    #[must_use]
    pub fn poll_interval(self, interval: Duration) -> Self {
        Self { files: self.files.poll_interval(interval), ..self }
    }

    /// Selects among the files of the glob. See [`DirectorySource::filter`].
    #[must_use]
    pub fn filter(self, selects: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        Self { files: self.files.filter(selects), ..self }
    }

    /// Reads exactly these files of the directory. See [`DirectorySource::only`].
    #[must_use]
    pub fn only(self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { files: self.files.only(names), ..self }
    }

    /// Sets the directory that lists the finished files. See [`DirectorySource::index_dir`].
    #[must_use]
    pub fn index_dir(self, dir: impl Into<PathBuf>) -> Self {
        Self { files: self.files.index_dir(dir), ..self }
    }

    /// The schema of the first readable file's batches. A column that has no type there, because it has only nulls,
    /// takes its type from a later file. This blocks.
    ///
    /// # Errors
    /// There is no readable file.
    pub fn schema(&self) -> Result<SchemaRef, Cause> {
        let mut first_error = None;
        let mut found = None::<Vec<FieldRef>>;
        // The closure returns whether to visit another file.
        self.files.visit_row_files(|path, file| {
            let open = |file: &File| file.try_clone().and_then(|file| ParquetFile::open(path, file, &self.path));
            let opened =
                file.and_then(|file| open(file).map_err(|error| Cause::new(format!("{}: {error}", path.display()))));
            let later = match opened {
                Ok(file) => file.schema,
                Err(error) => return !first_error.get_or_insert(error).is_temporary(),
            };
            let fields = found.get_or_insert_with(|| later.fields().to_vec());
            for field in fields.iter_mut().filter(|field| field.data_type().is_null()) {
                let typed =
                    later.field_with_name(field.name()).map(|typed| Arc::new(typed.clone().with_nullable(true)));
                *field = typed.unwrap_or_else(|_| field.clone());
            }
            fields.iter().any(|field| field.data_type().is_null())
        })?;
        let none = || Cause::new(format!("{} has no Parquet file", self.path.display()));
        let fields = found.ok_or_else(|| first_error.unwrap_or_else(none))?;
        Ok(Arc::new(Schema::new(fields)))
    }

    /// The directory source's position. A position of version 1 is converted by listing the files that it counts.
    async fn directory(&mut self, position: Option<&ParquetPosition>) -> Result<Option<DirectoryPosition>, Cause> {
        let Some(old) = position.filter(|position| position.directory.is_none()) else {
            return Ok(position.and_then(|position| position.directory.clone()));
        };
        if let Some((_, known)) = self.migrated.as_ref().filter(|(known, _)| known == old) {
            return Ok(Some(known.clone()));
        }
        let list = self.files.lister();
        let wanted = old.clone();
        let path = self.path.clone();
        let find = move || wanted.opened_files(list()?, path.is_file()).ok_or_else(|| wanted.cannot_migrate(&path));
        let migrated = self.files.position_after(blocking(find).await?, old.rows).await?;
        self.migrated = Some((old.clone(), migrated.clone()));
        Ok(Some(migrated))
    }

    /// An inbox may be empty, but a glob that has never matched is probably wrong.
    fn glob_check(&self) -> impl FnOnce() -> Result<(), Cause> + use<> {
        let list = self.files.lister();
        let path = self.path.clone();
        move || match path.exists() || looks_like_url(&path) || !list()?.is_empty() {
            true => Ok(()),
            false => {
                Err(Cause::new(format!("cannot read {}: no file matches; check the path or the glob", path.display())))
            }
        }
    }
}

impl InBucket for ParquetSource {
    fn s3(self) -> Self {
        Self { files: self.files.s3(), ..self }
    }

    fn store(self, store: impl object_store::ObjectStore) -> Self {
        Self { files: self.files.store(store), ..self }
    }
}

#[async_trait]
impl Source for ParquetSource {
    type Record = ParquetRecord;
    type Position = ParquetPosition;

    async fn seek(&mut self, position: Option<&ParquetPosition>) -> Result<(), Cause> {
        if position.is_none() && !self.follows {
            blocking(self.glob_check()).await?;
        }
        let directory = self.directory(position).await?;
        self.is_unmigrated = position.is_some_and(|position| position.directory.is_none());
        self.files.seek(directory.as_ref()).await
    }

    async fn check_position(&mut self, position: Option<&ParquetPosition>) -> Result<(), Cause> {
        let directory = self.directory(position).await?;
        self.files.check_position(directory.as_ref()).await
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<ParquetRecord>, Cause> {
        let read = self.files.read(max_records).await?;
        self.is_unmigrated = false;
        Ok(match read {
            Read::Records(records) => Read::Records(records.into_iter().map(Rows::Read).map(ParquetRecord).collect()),
            Read::Idle => Read::Idle,
            Read::End => Read::End,
        })
    }

    fn position(&self) -> ParquetPosition {
        let old = self.migrated.as_ref().filter(|_| self.is_unmigrated);
        old.map_or_else(|| ParquetPosition::of(self.files.position()), |(old, _)| old.clone())
    }

    fn capabilities(&self) -> SourceCapabilities {
        self.files.capabilities()
    }

    fn split_records(&mut self, is_split: bool) {
        self.files.split_records(is_split);
    }

    fn copy_record(&self, record: &ParquetRecord) -> Option<ParquetRecord> {
        let Rows::Read(record) = &record.0 else { return None };
        self.files.copy_record(record).map(Rows::Read).map(ParquetRecord)
    }

    fn record_size(&self, record: &ParquetRecord) -> Option<RecordSize> {
        let Rows::Read(record) = &record.0 else { return None };
        self.files.record_size(record)
    }

    fn progress(&self) -> SourceProgress {
        self.files.progress()
    }

    fn describe(&self, position: &ParquetPosition) -> String {
        let old = || format!("{}, row {} of file {}", self.path.display(), position.rows, position.files);
        position.directory.as_ref().map_or_else(old, |directory| self.files.describe(directory))
    }

    async fn acknowledge(&mut self, position: &ParquetPosition) -> Result<(), Cause> {
        let Some(directory) = &position.directory else { return Ok(()) };
        self.files.acknowledge(directory).await
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&ParquetPosition>,
    ) -> Result<Option<Relocation<ParquetPosition>>, Cause> {
        let directory = match (self.directory(committed).await, request) {
            // These moves need no earlier position, and are the remedy for one that cannot be migrated.
            (Err(_), Relocate::Start | Relocate::End | Relocate::Time(_)) => Some(DirectoryPosition::default()),
            (directory, _) => directory?,
        };
        let Some(moved) = self.files.relocate(request, directory.as_ref()).await? else { return Ok(None) };
        let mut relocation = Relocation::back(moved.position.map(ParquetPosition::of), moved.effect);
        relocation.repeats = moved.repeats;
        Ok(Some(relocation))
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<ParquetRecord, Cause> {
        if letter.content.is_empty() {
            return Err(Cause::invalid_record("it stands for a damaged file; restore the file, and run the job"));
        }
        let schema = match letter.format().as_ref().and_then(letter::schema) {
            Some(schema) => schema,
            None => {
                let file = PathBuf::from(letter.position.rsplit_once(" row ").unwrap_or_default().0);
                let given = self.path.clone();
                let unknown = |error| Cause::invalid_record(format!("it needs the schema of its file: {error}"));
                blocking(move || schema_of(&file, &given)).await.map_err(unknown)?
            }
        };
        let batch = letter::row(&letter.content, &schema).map_err(|error| Cause::invalid_record(error.to_string()))?;
        Ok(ParquetRecord(Rows::Redriven(batch, letter.position.clone())))
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

#[async_trait]
impl SourceHooks<ParquetPosition> for ParquetSource {
    fn clear_cache(&mut self) {
        self.files.clear_cache();
    }

    fn exclude(&mut self, own: &JobInfo) {
        self.files.exclude(own);
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<ParquetPosition>>> {
        Some(Arc::new(position::Lag(self.files.lag_probe()?)))
    }

    async fn can_replay(&mut self, from: Option<&ParquetPosition>, to: &ParquetPosition) -> Result<Replay, Cause> {
        let from = self.directory(from).await?;
        let to = self.directory(Some(to)).await?.unwrap_or_default();
        self.files.can_replay(from.as_ref(), &to).await
    }
}

impl JobSource for ParquetSource {
    type Source = Self;
    type Value = RecordBatch;

    fn value(record: ParquetRecord) -> Result<RecordBatch, DeadLetter> {
        match record.0 {
            Rows::Read(record) => record.into_value(),
            Rows::Redriven(batch, _) => Ok(batch),
        }
    }

    fn value_ref(record: &ParquetRecord) -> Option<&RecordBatch> {
        match &record.0 {
            Rows::Read(record) => record.value(),
            Rows::Redriven(batch, _) => Some(batch),
        }
    }

    fn dead_letter(record: &ParquetRecord, reason: String) -> DeadLetter {
        let position = match &record.0 {
            Rows::Read(record) => format!("{} row {}", record.path().display(), record.line()),
            Rows::Redriven(_, position) => position.clone(),
        };
        DeadLetter::new(position, json_rows(record.batch()), reason)
            .with_format(letter::format(record.batch().schema_ref()))
    }

    fn into_input(self) -> JobInput<Self::Source> {
        self.hooked()
    }
}

#[async_trait]
impl JobHooks for ParquetSource {
    async fn run(self, job: Runner<Self>) -> Result<(), JobError> {
        let source = Self { files: self.files.for_job(&job), ..self };
        job.run(source).await
    }
}
