//! The job: source, transformation, sink, and how it is run.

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

/// The rows of the result go to files of this name.
pub const EVENTS: &str = "events";
/// The refused lines go to files of this name.
pub const REJECTS: &str = "rejects";

/// The source: reads a catalogue from the position of the last commit on.
pub struct CatalogueSource {
    path: PathBuf,
    catalogue: Option<Catalogue>,
}

impl CatalogueSource {
    /// A source of this file.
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
    /// A row of the result.
    Event(String),
    /// A refused line.
    Reject(String),
}

impl AsRef<[u8]> for OutputRow {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Event(row) | Self::Reject(row) => row.as_bytes(),
        }
    }
}

/// The transform. Rejected lines are written too; filtered lines are only counted, by the source.
pub fn transform(row: Row) -> Option<OutputRow> {
    match row {
        Row::Kept(event) => Some(OutputRow::Event(event.to_csv())),
        Row::Rejected(reject) => Some(OutputRow::Reject(reject.to_csv())),
        Row::Filtered => None,
    }
}

/// The sink: two kinds of files in one directory, both in the same transaction.
///
/// # Errors
/// Never for the names of this job.
pub fn sink(output: &Path) -> Result<FileSinkBuilder<OutputRow>, FileSinkError> {
    let (events, rejects): (TargetName, TargetName) = (EVENTS.parse()?, REJECTS.parse()?);
    let default = events.clone();
    let route = move |row: &OutputRow| match row {
        OutputRow::Event(_) => events.clone(),
        OutputRow::Reject(_) => rejects.clone(),
    };
    Ok(FileSink::raw(output, default).route(route).extension("csv"))
}

/// How the job is run.
#[derive(Debug, Clone)]
pub struct Run {
    /// The catalogue.
    pub input: PathBuf,
    /// Where the visible files are.
    pub output: PathBuf,
    /// Where the pending store is kept, and the store of an embedded coordinator.
    pub data_dir: PathBuf,
    /// The coordinator's URL; `None` runs one in this process.
    pub coordinator: Option<String>,
    /// The job's own name at the coordinator: it must stay the same for ever, and be nobody else's.
    pub client: ClientName,
    /// Creates the client without proof of a first start.
    pub first_start: bool,
    /// A checkpoint is taken after so many lines.
    pub checkpoint_records: u64,
}

impl Run {
    /// Runs to the end of the catalogue. Run again it goes on behind the last commit, and does nothing at the end.
    ///
    /// # Errors
    /// The caller must mend what it names; running it again is always safe.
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
