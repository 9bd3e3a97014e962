//! The whole job: a custom source, the transform, the file sink, and the code that runs them.

use std::{
    error::Error,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use ratified::{
    Cause, ClientName,
    job::{JobReport, Read, Source},
    prelude::*,
    sinks::file::{FileSinkBuilder, FileSinkError, TargetName},
};

use crate::{Catalogue, Position, Row};

/// The name prefix of the files with the enriched events.
pub const EVENTS: &str = "events";
/// The name prefix of the files with the rejected lines.
pub const REJECTS: &str = "rejects";

/// A source that reads a catalogue. The job seeks it to the position of the last commit.
pub struct CatalogueSource {
    path: PathBuf,
    catalogue: Option<Catalogue>,
}

impl CatalogueSource {
    /// Creates a source for this file. The file is not opened until the job seeks.
    pub fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), catalogue: None }
    }
}

#[async_trait]
impl Source for CatalogueSource {
    type Record = Row;
    type Position = Position;

    async fn seek(&mut self, position: Option<&Position>) -> Result<(), Cause> {
        let catalogue = match position {
            Some(position) => Catalogue::resume(&self.path, position),
            None => Catalogue::open(&self.path),
        };
        self.catalogue = Some(catalogue.map_err(Cause::new)?);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Row>, Cause> {
        let Some(catalogue) = &mut self.catalogue else { return Ok(Read::End) };
        let mut rows = Vec::with_capacity(max_records);
        while rows.len() < max_records
            && let Some(row) = catalogue.next_row().map_err(Cause::new)?
        {
            rows.push(row);
        }
        Ok(if rows.is_empty() { Read::End } else { Read::Records(rows) })
    }

    fn position(&self) -> Position {
        self.catalogue.as_ref().map(Catalogue::position).unwrap_or_default()
    }
}

/// One row for the sink.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OutputRow {
    /// An enriched event, as CSV.
    Event(String),
    /// A rejected line, as CSV.
    Reject(String),
}

impl AsRef<[u8]> for OutputRow {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Event(row) | Self::Reject(row) => row.as_bytes(),
        }
    }
}

/// Formats a row for the sink. Rejected lines are written too. Filtered lines are only counted, by the source.
pub fn transform(row: Row) -> Option<OutputRow> {
    match row {
        Row::Kept(event) => Some(OutputRow::Event(event.to_csv())),
        Row::Rejected(reject) => Some(OutputRow::Reject(reject.to_csv())),
        Row::Filtered => None,
    }
}

/// Returns a builder for a sink that writes both kinds of files to one directory, in the same transaction.
///
/// # Errors
/// A file name prefix is invalid, which cannot happen with these names.
pub fn sink(output: &Path) -> Result<FileSinkBuilder<OutputRow>, FileSinkError> {
    let (events, rejects): (TargetName, TargetName) = (EVENTS.parse()?, REJECTS.parse()?);
    let default = events.clone();
    let route = move |row: &OutputRow| match row {
        OutputRow::Event(_) => events.clone(),
        OutputRow::Reject(_) => rejects.clone(),
    };
    Ok(FileSink::raw(output, default).route(route).extension("csv"))
}

/// The settings of one run.
#[derive(Debug, Clone)]
pub struct Run {
    /// The catalogue.
    pub input: PathBuf,
    /// The directory for the committed files.
    pub output: PathBuf,
    /// The directory for the ids of pending transactions, and for the store of an embedded coordinator.
    pub data_dir: PathBuf,
    /// The coordinator's URL; `None` runs one in this process.
    pub coordinator: Option<String>,
    /// The job's name at the coordinator. It must be unique to this job, and the same in every run.
    pub client: ClientName,
    /// Whether to register the job even if it cannot prove that this is its first run.
    pub first_start: bool,
    /// The number of lines per checkpoint.
    pub checkpoint_records: u64,
}

impl Run {
    /// Runs the job to the end of the catalogue. A later run resumes after the last commit, so it writes only new
    /// lines.
    ///
    /// # Errors
    /// The job failed. It is always safe to run it again.
    pub async fn run(&self) -> Result<JobReport<Position>, Box<dyn Error>> {
        let mut job = Job::named(&self.client)
            .source(CustomSource::new(CatalogueSource::new(&self.input)))
            .flat_map(transform)
            .sink(sink(&self.output)?.build()?)
            .state_dir(&self.data_dir)
            .first_start(self.first_start)
            .checkpoint_records(self.checkpoint_records)
            .batch_records(usize::try_from(self.checkpoint_records.min(512))?);
        if let Some(url) = &self.coordinator {
            job = job.coordinator(url);
        }
        Ok(job.run().await?.last_attempt().cloned().ok_or("stopped before the job started")?)
    }
}
