//! Distinguishes invalid values from a column of the wrong type. The server reports both alike, so a rejected value is
//! the record's fault only if the column has accepted another one. `check` stops the job otherwise.

use crate::sink::notes::Kind;
use ratified_runtime::spi::commit_row::ROW_KEY;
use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hasher as _},
    sync::PoisonError,
};

use ratified_runtime::{ClientName, SinkError};

use crate::{
    database::{Failure, Session, identifier, value_at},
    sink::{
        config::Settings,
        targets::{Target, Targets},
        text,
    },
};

const MAX_SCANNED_ROWS: u32 = 1_000_000;

#[derive(Default)]
pub(super) struct Suspects {
    /// The first error of each table and column.
    errors: BTreeMap<(String, String), SinkError>,
    /// By target, whether each of its columns has accepted a value in this transaction.
    proven: BTreeMap<usize, Vec<bool>>,
}

impl Suspects {
    pub(super) fn accepted(&mut self, target: &Target, rows: &[u8]) {
        let proven = self.proven.entry(target.index).or_insert_with(|| vec![false; target.filled.len()]);
        for line in text::lines(rows) {
            if !proven.contains(&false) {
                break;
            }
            proven.iter_mut().zip(text::cells(line)).for_each(|(is_proven, cell)| *is_proven |= cell != text::NULL);
        }
    }

    pub(super) fn rejected(
        &mut self,
        settings: &Settings,
        target: &Target,
        column: &str,
        row: &[u8],
        error: &SinkError,
    ) {
        let key = (target.table.clone(), column.to_owned());
        let mut hasher = DefaultHasher::new();
        hasher.write(row);
        let mut excused = settings.excused_rows.lock().unwrap_or_else(PoisonError::into_inner);
        // For a `PgRecord`, the first rejected row of a column is excused: such programs expect it to be a dead letter.
        let is_excused =
            !settings.maps_by_name() && *excused.entry(key.clone()).or_insert(hasher.finish()) == hasher.finish();
        if !is_excused && !settings.trusts_column_types {
            self.errors.entry(key).or_insert_with(|| error.clone());
        }
    }

    fn is_proven(&self, target: &Target, column: &str) -> bool {
        let Some(proven) = self.proven.get(&target.index) else { return false };
        proven.iter().zip(&target.filled).any(|(is_proven, name)| *is_proven && name == column)
    }

    pub(super) async fn check(
        &self,
        session: &Session,
        settings: &Settings,
        targets: &Targets,
        client: &ClientName,
    ) -> Result<(), SinkError> {
        for ((table, column), error) in &self.errors {
            if let SinkError::Rejected(cause) = error
                && !targets.tables.iter().any(|target| target.table == *table && self.is_proven(target, column))
                && !was_proven_earlier(session, settings, client, table, column).await?
            {
                return Err(SinkError::unusable(format!(
                    "column {column:?} of table {table} has accepted no value from this job, so it probably does not \
                     match the records: {cause}. Correct the column or the job. If only these records are wrong, set \
                     trust_column_types(true) to make them dead letters"
                )));
            }
        }
        Ok(())
    }
}

/// Whether the client has committed since the column was last altered, and the column holds a value.
async fn was_proven_earlier(
    session: &Session,
    settings: &Settings,
    client: &ClientName,
    table: &str,
    column: &str,
) -> Result<bool, Failure> {
    // The row in `pg_attribute` must be older than the last commit, by the age of the transactions that wrote them.
    let doing = format!("check column {column:?} of table {table}");
    let query = format!(
        "SELECT has_column_privilege(attrelid, attnum, 'SELECT') FROM pg_attribute a, \
         least((SELECT age(xmin) FROM {} WHERE sink = $1 AND client = $2 ORDER BY txn_id DESC LIMIT 1), \
             (SELECT age(xmin) FROM {} WHERE sink = $5 AND client = '{ROW_KEY}')) AS marker (age) \
         WHERE attrelid = to_regclass($3) AND attname = $4 AND marker.age IS NOT NULL \
         AND age(a.xmin) NOT BETWEEN 0 AND marker.age",
        settings.own("marker"),
        settings.own("staged")
    );
    let claims = Kind::Claims.of(settings, client);
    let row = session
        .query_opt(&doing, &query, &[&settings.sink.as_str(), &client.as_str(), &table, &column, &claims])
        .await?;
    let Some(row) = row else { return Ok(false) };
    let may_read: bool = value_at(&row, 0, &doing)?;
    let query = format!(
        "SELECT FROM pg_stats WHERE attname = $2 AND null_frac < 1 AND (schemaname, tablename) = (SELECT nspname, \
         relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = to_regclass($1)) UNION ALL \
         SELECT FROM (SELECT {} AS value FROM {table} LIMIT {MAX_SCANNED_ROWS}) sample WHERE value IS DISTINCT FROM \
         NULL LIMIT 1",
        identifier(column)
    );
    // If the role may not read the column, the commit alone counts as proof.
    Ok(!may_read || session.query_opt(&doing, &query, &[&table, &column]).await?.is_some())
}
