//! Adds dead letters to the example `orders` for its crash test. A *dead letter* is a record that a sink has rejected,
//! and that the job stores with the reason instead of failing.
//!
//! The job reads a CSV file of purchased items, groups them into shopping baskets, and writes those to PostgreSQL. Each
//! basket has the week of the year in which it was bought. To cause dead letters, the test adds baskets with week 99 to
//! the input, and a constraint that makes PostgreSQL reject them. The job stores their dead letters in its table of
//! rejects.
//!
//! One record of the source is a `Unit`: at most one basket, and any malformed CSV rows that were read with it. The job
//! writes those rows to the table of rejects too, but as ordinary output and not as dead letters.

use orders::{Basket, OrderSource, Reject, SchemaName, TableRow, Unit};
use ratified::job::{DeadLetter, JobInput, JobSource};

/// The example's source, adapted so that a basket's dead letter has the number of its first line.
pub(crate) struct BasketSource(pub(crate) OrderSource);

impl JobSource for BasketSource {
    type Source = OrderSource;
    type Value = Unit;

    /// Accepts every record as it is read. A dead letter arises only later, when PostgreSQL rejects a basket.
    fn value(unit: Unit) -> Result<Unit, DeadLetter> {
        Ok(unit)
    }

    /// Like `value`, but borrows the record.
    fn value_ref(unit: &Unit) -> Option<&Unit> {
        Some(unit)
    }

    /// Builds the dead letter of a basket that PostgreSQL has rejected, from its position, its content and the reason.
    fn dead_letter(unit: &Unit, reason: String) -> DeadLetter {
        let line = unit.basket.as_ref().map_or(0, Basket::first_line);
        DeadLetter::new(format!("line {line}"), format!("{unit:?}"), reason).with_line(line)
    }

    fn into_input(self) -> JobInput<Self::Source> {
        JobInput::new(self.0)
    }
}

/// Converts a dead letter to a row of the table of rejects.
pub(crate) fn to_row(letter: &DeadLetter) -> TableRow {
    let line = letter.line.unwrap_or_default();
    TableRow::Reject(Reject { line, why: letter.reason.clone(), text: letter.content.clone() })
}

/// Returns SQL that makes the table of baskets reject a week above 53. The job runs it at every start. It checks for
/// the constraint first, so that a restart does not need the table lock of `ALTER TABLE`.
pub(crate) fn week_constraint_sql(schema: &SchemaName) -> String {
    format!(
        "DO $$ BEGIN IF NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = '{schema}.basket'::regclass AND conname \
         = 'week') THEN ALTER TABLE {schema}.basket ADD CONSTRAINT week CHECK (week <= 53); END IF; END $$"
    )
}
