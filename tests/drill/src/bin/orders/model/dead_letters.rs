//! Turns the shopping baskets that PostgreSQL rejects into *dead letters*: records that the job stores with a reason
//! instead of failing.
//!
//! The job reads a CSV file of purchased items. Each record of its source is a `Unit`: the rows of one basket, together
//! with malformed rows. Malformed rows do not become dead letters, because the job writes them to its table of rejects
//! as ordinary output. The dead letters go to that same table.

use async_trait::async_trait;
use orders::{Basket, OrderSource, Reject, SchemaName, TableRow, Unit};
use ratified::job::{DeadLetter, JobError, JobSource, Runner};

/// The example's source, adapted so that a basket's dead letter has the number of its first line.
pub(crate) struct BasketSource(pub(crate) OrderSource);

#[async_trait]
impl JobSource for BasketSource {
    type Source = OrderSource;
    type Value = Unit;

    fn value(unit: Unit) -> Result<Unit, DeadLetter> {
        Ok(unit)
    }

    fn value_ref(unit: &Unit) -> Option<&Unit> {
        Some(unit)
    }

    fn dead_letter(unit: &Unit, reason: String) -> DeadLetter {
        let line = unit.basket.as_ref().map_or(0, Basket::first_line);
        DeadLetter::new(format!("line {line}"), format!("{unit:?}"), reason).with_line(line)
    }

    async fn run(self, job: Runner<OrderSource>) -> Result<(), JobError> {
        job.run(self.0).await
    }
}

/// Converts a dead letter to a row of the table of rejects.
pub(crate) fn to_row(letter: &DeadLetter) -> TableRow {
    let line = letter.line.unwrap_or_default();
    TableRow::Reject(Reject { line, why: letter.reason.clone(), text: letter.content.clone() })
}

/// Returns SQL that makes the table of baskets reject an impossible week. It takes no lock if the constraint exists.
pub(crate) fn week_constraint_sql(schema: &SchemaName) -> String {
    format!(
        "DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = '{schema}.basket'::regclass AND conname = 'week') \
         THEN ALTER TABLE {schema}.basket ADD CONSTRAINT week CHECK (week <= 53); END IF; END $$"
    )
}
