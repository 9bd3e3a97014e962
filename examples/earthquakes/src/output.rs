//! Reads the job's committed files back, and checks them against the committed counts.

use std::{
    io,
    path::{Path, PathBuf},
};

use ratified::{author::NameError, sinks::file::read_target};
use thiserror::Error;

use crate::{
    Catalogue, CatalogueError, Tally,
    job::{EVENTS, OutputRow, REJECTS, transform},
};

/// Why the output cannot be read, or does not match the committed counts.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum OutputError {
    /// The output cannot be read.
    #[error("{}: {source}", path.display())]
    Io {
        /// The output directory.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file name prefix is invalid, which cannot happen with this job's names.
    #[error(transparent)]
    Name(#[from] NameError),
    /// A row count differs from the committed one, so files were added or removed outside the job.
    #[error(
        "{}: {committed} {what} rows were committed, {visible} are there; to start over, remove both --output and \
         --data-dir",
        path.display()
    )]
    Tampered {
        /// The output directory.
        path: PathBuf,
        /// The kind of rows: `events` or `rejects`.
        what: &'static str,
        /// The number of committed rows.
        committed: u64,
        /// The number of rows in the files.
        visible: u64,
    },
}

/// The content of all committed files, in the order of the catalogue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Written {
    /// The enriched events, as CSV.
    pub events: Vec<u8>,
    /// The rejected lines, as CSV.
    pub rejects: Vec<u8>,
}

impl Written {
    /// Reads all committed files of this directory into memory.
    ///
    /// # Errors
    /// [`OutputError::Io`].
    pub fn read(output: &Path) -> Result<Self, OutputError> {
        let read = |target: &str| {
            read_target(output, &target.parse()?).map_err(|source| OutputError::Io { path: output.to_owned(), source })
        };
        Ok(Self { events: read(EVENTS)?, rejects: read(REJECTS)? })
    }

    /// Computes the expected output and counts directly from the input, without a coordinator or a sink.
    ///
    /// # Errors
    /// See [`CatalogueError`].
    pub fn without_sink(input: &Path) -> Result<(Self, Tally), CatalogueError> {
        let mut catalogue = Catalogue::open(input)?;
        let mut written = Self::default();
        let mut rows = Vec::new();
        while let Some(row) = catalogue.next_row()? {
            rows.extend(transform(row));
            for row in rows.drain(..) {
                match row {
                    OutputRow::Event(text) => written.events.extend(text.into_bytes()),
                    OutputRow::Reject(text) => written.rejects.extend(text.into_bytes()),
                }
            }
        }
        Ok((written, catalogue.position().tally))
    }

    /// Checks that the row counts equal the committed `tally`.
    ///
    /// # Errors
    /// [`OutputError::Tampered`].
    pub fn check(&self, output: &Path, tally: &Tally) -> Result<(), OutputError> {
        let pairs = [(EVENTS, &self.events, tally.kept), (REJECTS, &self.rejects, tally.rejected)];
        for (what, rows, committed) in pairs {
            let visible = rows.iter().filter(|byte| **byte == b'\n').count() as u64;
            if visible != committed {
                return Err(OutputError::Tampered { path: output.to_owned(), what, committed, visible });
            }
        }
        Ok(())
    }
}
