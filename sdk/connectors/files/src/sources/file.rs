//! One file of any format as a source of [`FileRecord`]s.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    job::{DeadLetter, JobError, JobInput, JobSource, Read, Relocate, Relocation, Source, SourceCapabilities},
    spi::{
        BlockFormat, BlockRead, ChangedInput as _, JobHooks, JobInfo, LagProbe, LineSample, Polling, Replacement,
        Replay, Runner, SourceHooks, SourceRecordHooks, Wakeup, at_input,
    },
};

use crate::{
    bytes::{input::Input, json_array::Arrays, read_options::ReadOptions},
    error::FileSourceError,
    position::FilePosition,
    records::{
        cursor::Cursor,
        decode::{Decoder, Demand, Format, first_records, keep_column_error},
        letter,
        record::{FileRecord, describe, file_record_methods},
        text_columns::TextColumns,
        thread::FileThread,
    },
    rotation::{
        follow::{FirstFile, Log},
        sampling::sample_records,
    },
    sources::{
        batching::{Batching, batching_methods},
        relocate::FileView,
        survey::{PendingSurvey, Start},
    },
};

/// How long a file must be unchanged before a last line without a line end counts as complete.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(1);

/// A file whose records keep their original content, converted from a `CsvSource`, a
/// [`JsonLinesSource`](crate::JsonLinesSource) or a [`LineSource`](crate::LineSource). A job converts them itself.
///
/// # Reading
/// * Lines end with `\n`, `\r\n` or `\r`. Only a `LineSource` returns blank lines.
/// * Pipes are rejected, because they cannot be read again.
/// * One read ends after about 1 MiB.
/// * The dead letter of a line that is too long or not UTF-8 may be cut to 64 KiB.
/// * Compression is detected by content, and concatenated members are read. An archive is verified in full before its
///   first record.
/// * To reread compressed input after a rejected record, the source uses a temporary file of up to 256 MiB.
///
/// # Changes to the file
/// You may append to the file, add a missing final line end, or replace the file with a copy. A change to bytes that
/// were already read stops the job, and the error says whether the file is new or edited. An edit far before the
/// position is detected with a delay while the file is over 1 MiB and growing, or is appended to many times a second.
///
/// A last line without a line end is read only after the file has been unchanged for a second. If such a fragment
/// became a dead letter and is completed later, the source reads the completed line.
///
/// # Rotation
/// After a rotation, reading continues in the rotated file, then in each newer generation, and then in the new file.
/// Newer generations are the files whose names differ from the rotated file's only in their numbers. The source looks
/// for the content that it was reading in these places:
///
/// | The rotated file is | Example |
/// |---|---|
/// | Beside the log, with a number or date in its name | `app.log.1`, `app.log-20240304.gz`, `app-2024-03-04-1.log.gz` |
/// | Beside the log under any name, if the log ends in `.log` or has `follow` or `require_line_end` set | `old_7.txt` |
/// | Beside the target of a link, as with the kubelet | `pods/0.log.20240304-100000` |
/// | Up to two directories below a `.log` file, with a related name | `archive/2024-03/app-1.log.gz` |
///
/// * An incomplete last line of a rotated file becomes a dead letter.
/// * A following job leaves the rotated file once it has been unchanged for five seconds. If that file grows later, a
///   running job stops. A job that is down does not notice.
/// * After `copytruncate`, the job stops if it finds no copy with the lines that it last read.
pub struct FileSource<T> {
    pub(crate) cursor: Cursor<Decoder<T>>,
    pub(crate) format: Format<T>,
    pub(crate) batching: Batching<T>, // Set for records of many rows, which the job can split to find a rejected one.
    pub(crate) survey: PendingSurvey, // An optional first pass over the unread input, for example to infer a schema.
    /// The format's own rule, for a `DirectorySource`. `cursor` has a stricter one if more lines may follow an array.
    pub(crate) arrays: Arrays,
    pub(crate) text_columns: TextColumns, // The CSV columns that keep a number's spelling, such as `1.10`.
    first_file: FirstFile,                // How far the first file was read, once it has been rotated.
    /// Some of the lines that were read. If the file is replaced, they show whether the new one repeats them.
    sample: LineSample,
}

impl<T: 'static> FileSource<T> {
    pub(crate) fn new(path: PathBuf, options: ReadOptions, format: Format<T>) -> Self {
        let mut cursor = Cursor::new(path);
        let arrays =
            if options.follow || options.require_line_end { options.arrays.if_certain() } else { options.arrays };
        cursor.options = ReadOptions { settle: SETTLE_TIME, arrays, ..options };
        Self {
            arrays: options.arrays,
            cursor,
            format,
            batching: Batching::NONE,
            survey: PendingSurvey::default(),
            text_columns: TextColumns::default(),
            first_file: FirstFile::default(),
            sample: LineSample::default(),
        }
    }

    pub(crate) fn of_batches(self) -> Self
    where
        T: Clone,
    {
        Self { batching: Batching { clone: Some(T::clone), is_split: false }, ..self }
    }

    /// For a directory with both CSV and JSON files. This source reads the CSV files. `json` reads the files that start
    /// with `{`, are JSON arrays, or have a name with `.json` or `.ndjson`.
    #[must_use]
    pub fn or_json(mut self, json: Self) -> Self {
        let csv = self.format;
        let arrays = json.arrays;
        self.cursor.options.json_limit = json.cursor.options.json_limit;
        self.format = Arc::new(move |input: Input| if input.is_json() { (json.format)(input) } else { csv(input) });
        self.arrays = arrays;
        self.cursor.options.arrays = arrays;
        self
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.cursor.path
    }
}

impl<T: Send + 'static> FileSource<T> {
    fn view(&self) -> FileView<T> {
        FileView {
            path: self.cursor.path.clone(),
            options: self.cursor.options,
            format: self.format.clone(),
            sample: self.sample.clone(),
        }
    }

    async fn read_as(
        &mut self,
        max_records: usize,
        format: Option<BlockFormat<FileRecord<T>>>,
    ) -> Result<Read<FileRecord<T>>, Cause> {
        let is_batched = self.batching.is_batched();
        let fill = move |decoder: &mut Decoder<T>, start| {
            Demand { records: max_records, is_batched, format: format.as_ref() }.fill(decoder, start)
        };
        let Cursor { ref path, options, position, .. } = self.cursor;
        self.survey.run(|| Start::File(path.clone(), options, position)).await?;
        let read = self.cursor.read_with(fill).await;
        self.survey.check()?; // The survey may reject input that has arrived after its pass.
        let read = match read {
            Err(error) => return Err(self.examine(error, self.cursor.position).await),
            Ok(read) => read,
        };
        if let Read::Records(records) = &read {
            // `is_unread` marks the sample that an operator's move took of a new file. The records read replace it.
            if self.sample.is_unread {
                self.sample.leave(); // This forgets the sampled lines, and clears `is_unread`.
            }
            self.sample.has_earlier_files |= self.first_file.lock().is_ok_and(|first| first.is_some());
            sample_records(&mut self.sample, records);
            self.sample.length = self.cursor.text_length();
        }
        Ok(read)
    }

    /// Adds the facts that an error's remedy depends on.
    async fn examine(&mut self, error: Cause, at: FilePosition) -> Cause {
        match error.as_error().downcast_ref() {
            Some(FileSourceError::Changed { .. }) => {
                let file = self.view();
                let compared = FileThread::default().run(move || file.compare(&at)).await;
                let error = error.with_input_name(self.cursor.path.display().to_string());
                error.with_replacement(compared.map_or(Replacement::Unknown, |compared| compared.replacement))
            }
            Some(FileSourceError::StrayQuote { path, line }) => {
                let letter = DeadLetter::new(describe(path, *line), "", "it has an unmatched quote").with_line(*line);
                at_input(error, letter)
            }
            _ => error,
        }
    }
}

impl<T> fmt::Debug for FileSource<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileSource").field("path", &self.cursor.path).finish_non_exhaustive()
    }
}

#[async_trait]
impl<T: Send + 'static> Source for FileSource<T> {
    type Record = FileRecord<T>;
    type Position = FilePosition;

    async fn seek(&mut self, position: Option<&FilePosition>) -> Result<(), Cause> {
        self.text_columns.resolve().await?;
        // A job that resumes must keep the CSV delimiter that it inferred, even if later rows suggest another.
        self.cursor.options.known_columns = position.and(self.sample.header);
        let path = self.cursor.path.clone();
        let options = self.cursor.options;
        let to = position.copied();
        let log = Log { path, options, format: self.format.clone(), first_file: self.first_file.clone() };
        let at = to.unwrap_or_default();
        self.survey.is_first = to.is_none();
        // `seek --to next` leaves the position at 0, which fits any file. Only the sample shows a second replacement.
        if self.sample.is_unread && to.is_some() {
            let file = self.view();
            if FileThread::default().run(move || file.replaced_unread(&at)).await?.is_some() {
                let changed = FileSourceError::Changed { path: self.cursor.path.clone(), at };
                return Err(changed.into_cause().with_replacement(Replacement::Premature));
            }
        }
        if let Err(error) = self.cursor.seek_with(to, move || log.open(to), |decoder, to| decoder.resume(to)).await {
            return Err(self.examine(error, at).await);
        }
        // If the seek went back to a half-written line, the job must treat that line's dead letter as outdated.
        self.sample.repeats_letter = self.cursor.is_before(&at);
        if !self.sample.is_unread {
            self.sample.truncate(at.lines);
        }
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Self::Record>, Cause> {
        self.read_as(max_records, None).await
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&FilePosition>,
    ) -> Result<Option<Relocation<FilePosition>>, Cause> {
        let mut file = self.view();
        let request = request.clone();
        let committed = committed.copied();
        let relocate = move || Ok((file.relocate(&request, committed), file.sample));
        let (relocation, sample) = FileThread::default().run(relocate).await?;
        self.sample = sample;
        relocation
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<FileRecord<T>, Cause> {
        self.text_columns.resolve().await?;
        let path = self.cursor.path.clone();
        let proof = letter::Proof::Sample(self.sample.clone());
        let file = letter::LetterFile { path, encoding: self.cursor.options.encoding, proof };
        letter::parse(self.format.clone(), file, letter).await
    }

    fn capabilities(&self) -> SourceCapabilities {
        self.cursor.capabilities().splits_records(self.batching.clone.is_some())
    }

    batching_methods!();

    crate::records::cursor::cursor_methods!();

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }

    fn record_hooks(&mut self) -> Option<&mut dyn SourceRecordHooks<Record = Self::Record, Position = Self::Position>> {
        Some(self)
    }
}

#[async_trait]
impl<T: Send + 'static> SourceHooks<FilePosition> for FileSource<T> {
    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<FilePosition>>> {
        Some(self.cursor.lag_probe())
    }

    fn polling(&mut self, _: &Wakeup) -> Polling {
        Polling::Local
    }

    async fn can_replay(&mut self, from: Option<&FilePosition>, to: &FilePosition) -> Result<Replay, Cause> {
        let file = self.view();
        let from = from.copied();
        let to = *to;
        FileThread::default().run(move || file.can_replay(from, to)).await
    }

    fn pass_unreadable(&mut self, letter: &DeadLetter) {
        self.cursor.options.passed_line = letter.line;
        self.cursor.close();
        self.survey.is_done = false;
    }

    fn line_sample(&mut self) -> Option<&mut LineSample> {
        Some(&mut self.sample)
    }

    fn exclude(&mut self, own: &JobInfo) {
        self.text_columns.join(own);
    }

    fn clear_cache(&mut self) {
        self.cursor.close();
        self.first_file = FirstFile::default();
    }
}

#[async_trait]
impl<T: Send + 'static> SourceRecordHooks for FileSource<T> {
    async fn preview(&mut self, committed: &FilePosition, max_records: usize) -> Result<Vec<FileRecord<T>>, Cause> {
        let file = self.view();
        let end = *committed;
        let read = move || first_records(file.decoder()?, &end, max_records);
        FileThread::default().run(move || keep_column_error(read())).await
    }

    async fn read_blocks(
        &mut self,
        max_records: usize,
        format: &BlockFormat<FileRecord<T>>,
    ) -> Result<BlockRead<FileRecord<T>>, Cause> {
        self.read_as(max_records, Some(format.clone())).await.map(FileRecord::into_read)
    }
}

impl<T: Send + 'static> JobSource for FileSource<T> {
    type Source = Self;
    type Value = T;

    file_record_methods!();

    fn into_input(self) -> JobInput<Self::Source> {
        self.hooked()
    }
}

#[async_trait]
impl<T: Send + 'static> JobHooks for FileSource<T> {
    async fn run(self, job: Runner<Self>) -> Result<(), JobError> {
        // A job with its state in the destination notes its commits there, so that it notices a restored destination.
        job.note_commits_in([self.path().with_file_name(".ratified")]);
        job.run(self).await
    }
}
