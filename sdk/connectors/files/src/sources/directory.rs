//! A directory, a glob or a bucket as the source of a job.

use std::{
    fmt,
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    job::{
        DeadLetter, JobError, JobInput, JobSource, Read, Relocate, Relocation, Source, SourceCapabilities,
        SourceProgress,
    },
    spi::{
        BlockFormat, BlockRead, CauseExt as _, IndexStorage, JobHooks, JobInfo, LagProbe, Replay, Runner, SourceHooks,
        SourceRecordHooks, is_durable,
    },
};

use super::{
    batching::{Batching, batching_methods},
    file::FileSource,
    survey::{PendingSurvey, Start},
};
use crate::{
    bytes::read_options::ReadOptions,
    directory::{
        bucket::{Bucket, client::Client},
        files::Files,
        import, index,
        lag::DirectoryLag,
        listing,
        pages::StoredPages,
        position::DirectoryPosition,
        reader::DirectoryReader,
        relocate, replay,
        rewrite::OnRewrite,
        settings::{Filter, Settings},
    },
    error::FileSourceError,
    records::{
        decode::{Format, keep_column_error},
        letter,
        record::{FileRecord, describe, file_record_methods},
        text_columns::TextColumns,
        thread::FileThread,
    },
};

/// Reads every file of a directory tree or glob once, including files that arrive late and lines that are appended.
///
/// Each listing is read in name order. Files may be renamed, rotated, compressed in place and, once finished, removed.
///
/// ```
/// # use ratified::job::{DirectorySource, JsonLinesSource};
/// # #[derive(serde::Deserialize)] struct Order { id: u64 }
/// let source = DirectorySource::new(JsonLinesSource::<Order>::new("inbox/**/*.jsonl").follow(true));
/// ```
///
/// # Ignored files
/// These are ignored unless the glob spells out their prefix or suffix:
///
/// * Names that start with a dot.
/// * Markers and working directories, such as `_SUCCESS` and `_temporary`.
/// * Names that end in `.tmp`, `.part`, `.partial`, `.filepart`, `.crdownload` or `._COPYING_`.
///
/// The job's own output, dead letters and state are ignored wherever they are. Keep the files of a custom sink outside
/// the input. A symbolic link is followed, unless its target is also read under its own name.
///
/// # Renamed files
/// A file is identified by its path relative to the directory. A rename is recognized by inode, creation time and
/// content. On a file system without creation times, the file must also be unmodified since it was read.
///
/// Reading continues in a file that is compressed or unpacked in place, as from `a.csv` to `a.csv.gz`. It also
/// continues in a rotated log, even if the glob matches only the current name, as `*.log` does.
///
/// A file that reappears with the name, the modification time and the bytes of one that was read is not read again.
///
/// A copy under an unrelated name is read again, so choose a glob that excludes such names. A rerun of a Spark job
/// gives its parts new names, so they load again too. To absorb that, upsert by the rows' key. Rows that the rerun has
/// dropped stay in the table.
///
/// # Buckets
/// With the feature `object_store`, the methods `s3` and `store` make the source read a URL such as
/// `s3://bucket/in/*.csv`.
pub struct DirectorySource<T> {
    settings: Settings,
    format: Format<T>,
    batching: Batching<T>,
    position: DirectoryPosition,
    /// `None` before the first seek, and after a call that failed or was cancelled.
    reader: Option<Box<DirectoryReader<T>>>,
    thread: FileThread,
    /// The program has not set `index_dir`.
    has_default_index: bool,
    survey: PendingSurvey, // An optional pass over all unread input before the first read, for example for a schema.
    text_columns: TextColumns, // The CSV columns whose numbers keep their spelling, such as the version `1.10`.
}

impl<T> DirectorySource<T> {
    /// Takes a file source whose path is a directory or a glob, and applies its options to each file. With
    /// `follow(true)`, the job waits for more files.
    pub fn new(files: impl Into<FileSource<T>>) -> Self {
        let FileSource { cursor, format, batching, survey, arrays, text_columns, .. } = files.into();
        let settings =
            Settings { path: cursor.path, options: ReadOptions { arrays, ..cursor.options }, ..Settings::default() };
        Self {
            text_columns,
            settings,
            format,
            batching,
            position: DirectoryPosition::default(),
            reader: None,
            thread: FileThread::default(),
            has_default_index: true,
            survey,
        }
    }

    /// Sets how long a file must be unchanged before a last line without a line end is a record, and before truncated
    /// compression is an error. The job waits that long.
    ///
    /// The default is a minute. Without `follow`, the job then does not wait: it leaves the line for its next run, and
    /// counts the file in [`Summary::waiting_files`](ratified_runtime::job::Summary::waiting_files).
    ///
    /// With `require_line_end`, such a line waits indefinitely.
    ///
    /// If an upload resumes after this time, its fragment is already committed, and the job stops. Correct that record
    /// in the sink. `skip` or [`set_aside_bad_files`](Self::set_aside_bad_files) then continues with the next line.
    #[must_use]
    pub fn settle_time(mut self, time: Duration) -> Self {
        self.settings.settle_time = Some(time);
        self
    }

    /// Sets what happens when a file that was read is replaced or overwritten.
    #[must_use]
    pub fn on_rewrite(mut self, rule: OnRewrite) -> Self {
        self.settings.on_rewrite = rule;
        self
    }

    /// Turns a file that cannot be read, such as a corrupt archive or a CSV file with the wrong header, into one
    /// unreadable record and continues with the next. The rest of that file is read once it changes. By default the job
    /// stops.
    ///
    /// The record has the path and the cause, and the file stays where it is. Once the file is changed or touched, the
    /// job reads it from the line where it stopped. A JSON document above the limit is also read once the limit is
    /// raised.
    ///
    /// In a bucket, an archived object is a bad file. So is a denied one, unless the others are denied too.
    #[must_use]
    pub fn set_aside_bad_files(mut self, sets_aside: bool) -> Self {
        self.settings.sets_aside = sets_aside;
        self
    }

    /// Sets the pause between listings, at most a day. Default: 500 ms for a directory. For a bucket, it is 10 s, or
    /// ten times the duration of a listing if that is longer.
    #[must_use]
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.settings.poll_interval = Some(interval.min(Duration::from_secs(24 * 60 * 60)));
        self
    }

    /// Reads only the files that the glob and this function both select. It gets paths relative to the directory.
    #[must_use]
    pub fn filter(mut self, selects: impl Fn(&str) -> bool + Send + Sync + 'static) -> Self {
        self.settings.filter = Some(Filter(Arc::new(selects)));
        self
    }

    /// Reads exactly these files, given relative to the directory. The job keeps what it knows about all others, so
    /// each run may name different ones. Rotation is not followed.
    #[must_use]
    pub fn only(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.settings.only = Some(Arc::new(names.into_iter().map(Into::into).collect()));
        self
    }

    /// Sets the persistent directory that lists the finished files once there are more than 96. Jobs may share it.
    /// Default: `files` in the job's `state_dir` if it has one, otherwise `.ratified` in the input directory. A job
    /// that keeps its state in the destination uses its state store, unless this is a `durable_dir`.
    ///
    /// The position itself lists up to 96 finished files, in about 7 KiB. Earlier files are in immutable pages, which
    /// the position refers to by hash. A missing page stops the job, so the directory must be reachable wherever the
    /// job restarts.
    ///
    /// The index never forgets a name. Each file takes about 350 bytes on disk and 250 in memory.
    #[must_use]
    pub fn index_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.settings.index_dir = Some(dir.into());
        self.has_default_index = false;
        self
    }
}

/// For sources in other crates that are built on this one.
#[doc(hidden)]
impl<T: Send + 'static> DirectorySource<T> {
    pub fn follow(mut self, follow: bool) -> Self {
        self.settings.options.follow = follow;
        self
    }

    pub fn path(&self) -> &Path {
        &self.settings.path
    }

    pub fn bucket(mut self, bucket: impl Bucket) -> Self {
        self.settings.bucket = Some(Arc::new(Client::new(Arc::new(bucket))));
        self
    }

    /// Passes each selected binary file to a function, in the order of names, until that returns `false`. It blocks.
    pub fn visit_row_files(&self, mut visit: impl FnMut(&Path, Result<&File, Cause>) -> bool) -> Result<(), Cause> {
        let files = self.files()().map_err(FileSourceError::into_cause)?;
        for (name, path) in import::names(&files).map_err(FileSourceError::into_cause)? {
            let wants_more = match files.input(&name, false) {
                Ok(input) => input.complete_row_file().is_none_or(|file| visit(&path, Ok(file))),
                Err(error) => visit(&path, Err(error.into_cause())),
            };
            if !wants_more {
                break;
            }
        }
        Ok(())
    }

    /// The selected files with their relative names. The function blocks.
    pub fn lister(&self) -> impl FnOnce() -> Result<Vec<(String, PathBuf)>, Cause> + Send + use<T> {
        let files = self.files();
        move || {
            let files = files().map_err(FileSourceError::into_cause)?;
            let mut listed = import::names(&files).map_err(FileSourceError::into_cause)?;
            if let Some(objects) = &files.objects {
                listed.iter_mut().for_each(|(name, _)| *name = objects.relative(name).into_owned());
            }
            Ok(listed)
        }
    }

    /// The position after these binary files, of which the last was read up to a row.
    pub async fn position_after(&mut self, names: Vec<String>, last_rows: u64) -> Result<DirectoryPosition, Cause> {
        let files = self.files();
        let position = self.thread.run(move || import::position_after(&files()?, &names, last_rows)).await?;
        self.settings.save_pages(None).await?;
        Ok(position)
    }

    /// Takes the defaults that depend on the job.
    pub fn for_job<Src: Source>(mut self, job: &Runner<Src>) -> Self {
        // A path that is invalid is reported by the first seek.
        if let Ok(selection) = listing::Selection::of(&self.settings) {
            let beside = self.settings.bucket.is_none().then(|| index::Index::beside(&selection));
            job.note_commits_in(self.settings.index_dir.clone().into_iter().chain(beside));
        }
        self.settings.index_dir = self.settings.index_dir.or_else(|| Some(job.state_dir()?.join("files")));
        self.settings.notices = job.notices();
        self
    }
}

impl<T: Send + 'static> DirectorySource<T> {
    /// Returns a function that opens the files on another thread, since that blocks.
    fn files(&self) -> impl FnOnce() -> Result<Files<T>, FileSourceError> + Send + use<T> {
        let settings = self.settings.clone();
        let format = self.format.clone();
        move || Files::new(settings, format)
    }

    async fn read_as(
        &mut self,
        max_records: usize,
        format: Option<BlockFormat<FileRecord<T>>>,
    ) -> Result<Read<FileRecord<T>>, Cause> {
        let interrupted = || Cause::new(FileSourceError::Interrupted { path: self.settings.path.clone() });
        let mut reader = self.reader.take().ok_or_else(interrupted)?;
        reader.is_batched = self.batching.is_batched();
        reader.block_format = format;
        self.survey.run(|| Start::Directory(Box::new(self.settings.clone()), self.position.clone())).await?;
        let read = self.thread.run(move || Ok((reader.read(max_records)?, reader))).await;
        self.survey.check()?;
        let (read, mut reader) = read.map_err(with_skip)?;
        reader.block_format = None;
        // The index pages must be durable before the job can commit a position that refers to them.
        self.settings.save_pages(Some(&reader.position)).await?;
        self.position = self.reader.insert(reader).position.clone();
        Ok(read)
    }
}

impl<T> fmt::Debug for DirectorySource<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DirectorySource").field("settings", &self.settings).finish_non_exhaustive()
    }
}

#[async_trait]
impl<T: Send + 'static> Source for DirectorySource<T> {
    type Record = FileRecord<T>;
    type Position = DirectoryPosition;

    async fn seek(&mut self, position: Option<&DirectoryPosition>) -> Result<(), Cause> {
        self.text_columns.resolve().await?;
        self.position = position.cloned().unwrap_or_default();
        self.survey.is_first = position.is_none();
        let settings = self.settings.clone();
        let format = self.format.clone();
        let to = self.position.clone();
        let mut kept = self.reader.take();
        // Index pages in a state store are fetched and saved here, because the blocking reader cannot await.
        self.settings.fetch_pages(&to).await?;
        let open = move || match kept.take_if(|reader| reader.rewind(&to)) {
            Some(reader) => Ok(reader),
            None => DirectoryReader::open(settings, format, to).map(Box::new),
        };
        let reader = self.thread.run(open).await?;
        self.settings.save_pages(None).await?;
        self.reader = Some(reader);
        Ok(())
    }

    async fn check_position(&mut self, position: Option<&DirectoryPosition>) -> Result<(), Cause> {
        let sought = self.seek(position).await;
        // A kept reader would repeat its own file order after the next seek. The job's running copy may commit another.
        self.reader = None;
        sought
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Self::Record>, Cause> {
        self.read_as(max_records, None).await
    }

    fn position(&self) -> DirectoryPosition {
        self.position.clone()
    }

    fn capabilities(&self) -> SourceCapabilities {
        let capabilities = SourceCapabilities::default().bounded(!self.settings.options.follow).can_rewind(true);
        capabilities.splits_records(self.batching.clone.is_some())
    }

    batching_methods!();

    fn progress(&self) -> SourceProgress {
        self.reader.as_ref().map(|reader| reader.progress()).unwrap_or_default()
    }

    fn describe(&self, position: &DirectoryPosition) -> String {
        let is_binary = self.settings.options.binary.is_some();
        match &position.current {
            Some(current) if is_binary => format!("{} row {}", current.name, current.at.lines),
            Some(current) => describe(Path::new(&current.name), current.at.lines),
            None => format!("{} after {} file reads", self.settings.path.display(), position.visits),
        }
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&DirectoryPosition>,
    ) -> Result<Option<Relocation<DirectoryPosition>>, Cause> {
        if let Relocate::At(_) | Relocate::Next = request {
            return Err(Cause::new(
                "a directory has no single position; seek to the start, the end or a modification time",
            ));
        }
        let settings = self.settings.clone();
        let format = self.format.clone();
        let request = request.clone();
        let committed = committed.cloned();
        if !matches!(request, Relocate::Start | Relocate::Time(_)) {
            self.settings.fetch_pages(&committed.clone().unwrap_or_default()).await?;
        }
        let relocation = self.thread.run(move || relocate::relocate(&settings, &format, &request, committed)).await?;
        self.settings.save_pages(None).await?;
        Ok(relocation)
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<FileRecord<T>, Cause> {
        self.text_columns.resolve().await?;
        let (file, line) = letter.position.rsplit_once(" line ").unwrap_or((&letter.position, ""));
        let encoding = self.settings.options.encoding;
        let file =
            letter::LetterFile { path: file.into(), encoding, proof: letter::Proof::Line(line.parse().unwrap_or(0)) };
        letter::parse(self.format.clone(), file, letter).await
    }

    async fn acknowledge(&mut self, position: &DirectoryPosition) -> Result<(), Cause> {
        if let Some(reader) = &mut self.reader {
            reader.acknowledge(position.visits);
        }
        Ok(())
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn SourceRecordHooks<Record = Self::Record, Position = Self::Position>> {
        Some(self)
    }
}

#[async_trait]
impl<T: Send + 'static> SourceHooks<DirectoryPosition> for DirectorySource<T> {
    fn clear_cache(&mut self) {
        self.reader = None;
    }

    fn exclude(&mut self, own: &JobInfo) {
        self.settings.own = own.clone();
        self.text_columns.join(own);
        let pages_in =
            |storage: &IndexStorage| Some(Arc::new(StoredPages::new(storage.store.clone()?, storage.prefix.clone())));
        // A durable directory that the program has chosen takes precedence over the state store.
        let chosen_dir = self.settings.index_dir.as_ref().filter(|_| !self.has_default_index);
        let is_needed = |storage: &&IndexStorage| chosen_dir.is_none_or(|dir| !is_durable(dir, &storage.durable_dirs));
        self.settings.pages = self.settings.index_storage().filter(is_needed).and_then(pages_in);
        self.settings.earlier_pages = own.earlier_index.as_ref().and_then(pages_in);
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<DirectoryPosition>>> {
        Some(Arc::new(DirectoryLag(self.settings.clone())))
    }

    async fn can_replay(&mut self, from: Option<&DirectoryPosition>, to: &DirectoryPosition) -> Result<Replay, Cause> {
        let from = from.cloned().unwrap_or_default();
        let to = to.clone();
        self.settings.fetch_pages(&from).await?;
        self.settings.fetch_pages(&to).await?;
        let files = self.files();
        self.thread.run(move || replay::can_replay(&files()?, &from, &to)).await
    }
}

#[async_trait]
impl<T: Send + 'static> SourceRecordHooks for DirectorySource<T> {
    async fn preview(
        &mut self,
        committed: &DirectoryPosition,
        max_records: usize,
    ) -> Result<Vec<FileRecord<T>>, Cause> {
        let files = self.files();
        let position = committed.clone();
        let preview = move || files()?.preview(&position, max_records);
        self.thread.run(move || keep_column_error(preview())).await
    }

    async fn read_blocks(
        &mut self,
        max_records: usize,
        format: &BlockFormat<FileRecord<T>>,
    ) -> Result<BlockRead<FileRecord<T>>, Cause> {
        self.read_as(max_records, Some(format.clone())).await.map(FileRecord::into_read)
    }
}

fn with_skip(error: Cause) -> Cause {
    if error.as_error().downcast_ref().is_some_and(FileSourceError::is_of_one_file) {
        error.with_remedy("To leave out the rest of this file, set set_aside_bad_files(true), or use `skip`")
    } else {
        error
    }
}

impl<T: Send + 'static> JobSource for DirectorySource<T> {
    type Source = Self;
    type Value = T;

    file_record_methods!();

    fn into_input(self) -> JobInput<Self::Source> {
        self.hooked()
    }
}

#[async_trait]
impl<T: Send + 'static> JobHooks for DirectorySource<T> {
    async fn run(self, job: Runner<Self>) -> Result<(), JobError> {
        let source = self.for_job(&job);
        job.run(source).await
    }
}
