//! The catalogue's rejected lines as dead letters.

use std::path::Path;

use async_trait::async_trait;
use earthquakes::{Catalogue, CatalogueError, Reject, Row, job::CatalogueSource};
use ratified::job::{DeadLetter, JobError, JobSource, Runner};

/// A catalogue whose rejected lines are unreadable records.
pub(crate) struct EventSource(pub(crate) CatalogueSource);

#[async_trait]
impl JobSource for EventSource {
    type Source = CatalogueSource;
    type Value = Row;

    fn value(row: Row) -> Result<Row, DeadLetter> {
        match row {
            Row::Rejected(reject) => Err(letter(&reject)),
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

fn letter(reject: &Reject) -> DeadLetter {
    DeadLetter::new(format!("line {}", reject.line), &reject.text, reject.fault.to_string())
}

/// A dead letter as one line of its file.
pub(crate) fn to_line(letter: &DeadLetter) -> String {
    format!("{}\t{:?}\t{:?}\n", letter.position, letter.reason, letter.content)
}

/// The dead letters that a job must write for this catalogue.
pub(crate) fn expected_lines(input: &Path) -> Result<Vec<u8>, CatalogueError> {
    let (mut catalogue, mut lines) = (Catalogue::open(input)?, String::new());
    while let Some(row) = catalogue.next_row()? {
        if let Row::Rejected(reject) = row {
            lines.push_str(&to_line(&letter(&reject)));
        }
    }
    Ok(lines.into_bytes())
}
