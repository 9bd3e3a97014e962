//! Baskets that PostgreSQL rejects, as dead letters.
//!
//! A malformed row belongs to the same input as its basket, so the job writes it as ordinary output.

use async_trait::async_trait;
use orders::{Basket, OrderSource, Reject, SchemaName, TableRow, Unit};
use ratified::job::{DeadLetter, JobError, JobSource, Runner};

/// Baskets whose dead letters carry the number of their first line.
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

/// A dead letter as a row of the table of rejects.
pub(crate) fn to_row(letter: &DeadLetter) -> TableRow {
    let line = letter.line.unwrap_or_default();
    TableRow::Reject(Reject { line, why: letter.reason.clone(), text: letter.content.clone() })
}

/// SQL that makes the table of baskets reject an impossible week. It takes no lock if the constraint exists.
pub(crate) fn week_constraint_sql(schema: &SchemaName) -> String {
    format!(
        "DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = '{schema}.basket'::regclass AND conname = 'week') \
         THEN ALTER TABLE {schema}.basket ADD CONSTRAINT week CHECK (week <= 53); END IF; END $$"
    )
}
