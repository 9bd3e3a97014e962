//! A pass over the unread input before a job's first read.

use std::{sync::Arc, time::Duration};

use ratified_runtime::{Cause, job::Read};

use crate::{
    bytes::read_options::ReadOptions,
    directory::{position::DirectoryPosition, reader::DirectoryReader, settings::Settings},
    error::FileSourceError,
    position::FilePosition,
    records::{
        decode::{Demand, Format, fill},
        record::FileRecord,
        thread::FileThread,
    },
    rotation::follow::Log,
    sources::file::FileSource,
};

/// Sees all unread input before a job reads it, for example to infer a schema. Pass it to [`FileSource::survey`].
///
/// The methods may block. Their errors stop the job. The survey leaves out input that it cannot read, which the job
/// reports when it gets there. Commands that read no input, such as `status`, run no survey.
pub trait Survey: Send + Sync + 'static {
    /// What the survey's own [format](crate::BatchFormat) makes of a batch of rows.
    type Batch: Send + 'static;

    /// Called first. All committed output is visible by then. `is_first` means that the job has no position.
    ///
    /// # Errors
    /// The job must not start.
    fn begin(&self, is_first: bool) -> Result<(), Cause>;

    /// Called for each batch, in order, with the number of bytes read so far.
    ///
    /// # Errors
    /// The job must not start.
    fn observe(&self, batch: &Self::Batch, bytes_read: u64) -> Result<(), Cause>;

    /// Called after the last batch.
    ///
    /// # Errors
    /// The job must not start.
    fn end(&self) -> Result<(), Cause>;

    /// Called after each read of the job, which may have found input that arrived after the survey.
    ///
    /// # Errors
    /// The records of that read must not be committed. The default accepts them.
    fn check(&self) -> Result<(), Cause> {
        Ok(())
    }
}

pub(crate) enum Start {
    File(std::path::PathBuf, ReadOptions, FilePosition),
    Directory(Box<Settings>, DirectoryPosition),
}

/// A survey with its format, whatever their batch type.
trait Scan: Send + Sync {
    fn run(&self, start: Start, is_first: bool) -> Result<(), Cause>;
    fn check(&self) -> Result<(), Cause>;
}

impl<S: Survey> Scan for (S, Format<S::Batch>) {
    fn run(&self, start: Start, is_first: bool) -> Result<(), Cause> {
        let (survey, format) = self;
        survey.begin(is_first)?;
        let mut observed = Ok(());
        let observe = |records: Vec<FileRecord<S::Batch>>, bytes| {
            observed = records.iter().filter_map(FileRecord::value).try_for_each(|batch| survey.observe(batch, bytes));
            observed.is_ok()
        };
        // The job's own read logs the same warnings, and reports the same error.
        let scanned = tracing::dispatcher::with_default(&tracing::Dispatch::none(), || match start {
            Start::Directory(settings, position) => scan_directory(*settings, format.clone(), position, observe),
            Start::File(path, options, at) => {
                scan_file(Log { path, options, format: format.clone(), first_file: Default::default() }, at, observe)
            }
        });
        observed?;
        match scanned {
            Err(error) if error.is_temporary() => Err(error.into_cause()),
            _ => survey.end(),
        }
    }

    fn check(&self) -> Result<(), Cause> {
        self.0.check()
    }
}

fn scan_file<T: Send + 'static>(
    log: Log<T>,
    mut at: FilePosition,
    mut observe: impl FnMut(Vec<FileRecord<T>>, u64) -> bool,
) -> Result<(), FileSourceError> {
    let mut decoder = log.open(Some(at))?;
    let mut bytes = 0;
    loop {
        // One decoder call at a time, so that an error does not discard the records before it. The record limit is
        // arbitrary: a call reads only a few blocks anyway.
        let demand = Demand { records: usize::from(u16::MAX), is_batched: true, format: None };
        let (records, end) = fill(&mut decoder, at, 1, |decoder, _, out| decoder.decode(demand, out))?;
        bytes += end.offset.saturating_sub(at.offset);
        at = end;
        if records.is_empty() || !observe(records, bytes) {
            return Ok(());
        }
    }
}

#[derive(Default)]
pub(crate) struct PendingSurvey {
    scan: Option<Arc<dyn Scan>>,
    pub(crate) is_done: bool,
    /// The last seek had no position.
    pub(crate) is_first: bool,
}

impl PendingSurvey {
    pub(crate) async fn run(&mut self, start: impl FnOnce() -> Start) -> Result<(), Cause> {
        let Some(scan) = self.scan.clone().filter(|_| !self.is_done) else { return Ok(()) };
        let start = start();
        let is_first = self.is_first;
        FileThread::default().run(move || Ok(scan.run(start, is_first))).await??;
        self.is_done = true;
        Ok(())
    }

    pub(crate) fn check(&self) -> Result<(), Cause> {
        self.scan.as_ref().map_or(Ok(()), |scan| scan.check())
    }
}

impl<T> FileSource<T> {
    /// Shows the unread input to a survey before the first read. `files` has the same options as this source, and the
    /// survey's format. A [`DirectorySource`](crate::DirectorySource) applies this to all its files.
    #[must_use]
    pub fn survey<S: Survey>(mut self, files: FileSource<S::Batch>, survey: S) -> Self {
        self.survey = PendingSurvey { scan: Some(Arc::new((survey, files.format))), ..PendingSurvey::default() };
        self
    }
}

/// Reads all input after a position without following it. Bad files are set aside, since the job reports them. Blocks.
fn scan_directory<T: Send + 'static>(
    mut settings: Settings,
    format: Format<T>,
    position: DirectoryPosition,
    mut observe: impl FnMut(Vec<FileRecord<T>>, u64) -> bool,
) -> Result<(), FileSourceError> {
    settings.sets_aside = true;
    settings.options.follow = false;
    let mut reader = DirectoryReader::open(settings, format, position)?;
    reader.is_batched = true;
    loop {
        match reader.read(usize::from(u16::MAX))? {
            Read::Records(records) => {
                if !observe(records, reader.progress().bytes_read.unwrap_or(0)) {
                    return Ok(());
                }
            }
            // The reader has used up its time for one call, or waits for a file to be completely written.
            Read::Idle => std::thread::sleep(Duration::from_millis(50)),
            Read::End => return Ok(()),
        }
        // The reader keeps its steps for a rewind until they are acknowledged. A survey never rewinds.
        reader.acknowledge(reader.position.visits);
    }
}
