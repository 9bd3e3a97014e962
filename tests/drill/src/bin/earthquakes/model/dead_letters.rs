//! Turns the catalogue's malformed lines into dead letters, which the job commits to a second sink.
//!
//! A *dead letter* is a rejected record, which the job stores with its reason instead of failing. The *catalogue* is
//! the input: a CSV file of earthquakes.

use std::path::Path;

use async_trait::async_trait;
use earthquakes::{Catalogue, CatalogueError, Reject, Row, job::CatalogueSource};
use ratified::job::{DeadLetter, JobError, JobSource, Runner};

/// The example's source, adapted so that a rejected line becomes a dead letter instead of an output row.
pub(crate) struct EventSource(pub(crate) CatalogueSource);

#[async_trait]
impl JobSource for EventSource {
    type Source = CatalogueSource;
    type Value = Row;

    fn value(row: Row) -> Result<Row, DeadLetter> {
        match row {
            Row::Rejected(reject) => Err(to_dead_letter(&reject)),
            row => Ok(row),
        }
    }

    fn value_ref(row: &Row) -> Option<&Row> {
        (!matches!(row, Row::Rejected(_))).then_some(row)
    }

    fn dead_letter(row: &Row, reason: String) -> DeadLetter {
        DeadLetter::new("", format!("{row:?}"), reason)
    }

    async fn run(self, job: Runner<CatalogueSource>) -> Result<(), JobError> {
        job.run(self.0).await
    }
}

fn to_dead_letter(reject: &Reject) -> DeadLetter {
    DeadLetter::new(format!("line {}", reject.line), &reject.text, reject.fault.to_string())
}

/// Formats a dead letter as one line of the dead-letter file.
pub(crate) fn to_line(letter: &DeadLetter) -> String {
    format!("{}\t{:?}\t{:?}\n", letter.position, letter.reason, letter.content)
}

/// Returns the dead letters that the job must write for this catalogue.
pub(crate) fn expected_lines(input: &Path) -> Result<Vec<u8>, CatalogueError> {
    let mut catalogue = Catalogue::open(input)?;
    let mut lines = String::new();
    while let Some(row) = catalogue.next_row()? {
        if let Row::Rejected(reject) = row {
            lines.push_str(&to_line(&to_dead_letter(&reject)));
        }
    }
    Ok(lines.into_bytes())
}
