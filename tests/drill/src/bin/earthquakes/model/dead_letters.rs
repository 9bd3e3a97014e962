//! Adapts the source of the example `earthquakes`, so that the job's malformed input lines become dead letters.
//!
//! The source reads a *catalogue*, a CSV file of earthquakes, and returns a malformed line as `Row::Rejected`. The
//! example writes such a row as ordinary output. The crash test turns it into a *dead letter* instead: a rejected
//! record that the SDK commits to a second sink, together with the reason.

use std::path::Path;

use earthquakes::{Catalogue, CatalogueError, Reject, Row, job::CatalogueSource};
use ratified::job::{DeadLetter, JobInput, JobSource};

/// The example's source, adapted so that a rejected line becomes a dead letter instead of an output row.
pub(crate) struct EventSource(pub(crate) CatalogueSource);

impl JobSource for EventSource {
    type Source = CatalogueSource;
    type Value = Row;

    /// Separates the malformed lines, which become dead letters, from the rows that the job processes.
    fn value(row: Row) -> Result<Row, DeadLetter> {
        match row {
            Row::Rejected(reject) => Err(to_dead_letter(&reject)),
            row => Ok(row),
        }
    }

    /// Like `value`, but borrows the row. Returns `None` for a malformed line.
    fn value_ref(row: &Row) -> Option<&Row> {
        (!matches!(row, Row::Rejected(_))).then_some(row)
    }

    /// Builds the dead letter of a well-formed row that a later step rejects, for example the sink. The first argument
    /// of `DeadLetter::new` is the row's position in the input. It is left empty, and the SDK fills it in from the
    /// source.
    fn dead_letter(row: &Row, reason: String) -> DeadLetter {
        DeadLetter::new("", format!("{row:?}"), reason)
    }

    fn into_input(self) -> JobInput<Self::Source> {
        JobInput::new(self.0)
    }
}

/// Builds the dead letter of a malformed line from its position, its text and the reason (`fault`).
fn to_dead_letter(reject: &Reject) -> DeadLetter {
    DeadLetter::new(format!("line {}", reject.line), &reject.text, reject.fault.to_string())
}

/// Formats a dead letter as one line of the dead-letter file.
pub(crate) fn to_line(letter: &DeadLetter) -> String {
    format!("{}\t{:?}\t{:?}\n", letter.position, letter.reason, letter.content)
}

/// Returns the expected content of the job's dead-letter files: one line for each malformed line of `input`.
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
