//! Checks, for each poll, that resuming after a position skips no row: the query, its tables and the session's settings
//! must still be those of the position, and no row may have appeared before it. A table gets new *files* from TRUNCATE,
//! but also from a harmless VACUUM FULL. A position's `origin` has digests of the query and the files. Its `evidence`
//! tells a harmless change from a replacement: it has a digest of the table OIDs (`roots`), and the `horizon`, a
//! transaction id before which all transactions had ended.

use tokio_postgres::types::Type;

use super::{
    error::ReadError,
    key::{self, FIXED_SETTINGS, Key},
    poll::Scope,
    position::{Evidence, Origin, PostgresPosition},
};
use crate::database::literal;

const DOING: &str = "validate the source position";
const REMEDY: &str = "read all rows again with `seek --to start`, or resume after that position with `accept`";

fn lost(fact: String, repair: &str) -> ReadError {
    ReadError::Lost { fact, remedy: format!("{repair}, {REMEDY}") }
}

impl Scope<'_> {
    /// Whether the position has a query and tables to compare. Early releases stored no `origin`.
    pub(super) fn has_origin(&self, position: &PostgresPosition) -> bool {
        position.after.is_some() && position.origin != Origin::default()
    }

    pub(super) fn check_query(&self, position: &PostgresPosition) -> Result<(), ReadError> {
        if self.has_origin(position) && !self.query.is_query_of(position) {
            let stored = shown(&position.values());
            let fact = format!("the stored position {stored} belongs to another query or position column");
            return Err(lost(fact, "restore the query"));
        }
        Ok(())
    }

    /// Checks tables that have new files. Binds the position to them if its row is unchanged, or if the same tables
    /// have kept their older rows. Fails if they were replaced.
    pub(super) async fn check_new_files(&self, position: &mut PostgresPosition, key: &Key) -> Result<(), ReadError> {
        let hashed = position.evidence.as_ref().map_or(self.width, |evidence| evidence.columns.min(self.width));
        let has_same_row = self.query.has_row(key, hashed, position.row);
        for row in key::under(self.session, &settings_when_read(position), DOING, &has_same_row).await? {
            if row.try_get(0)? {
                self.bind(position);
                return Ok(());
            }
        }
        if let Some(evidence) = position.evidence.as_ref().filter(|evidence| evidence.tables == self.tables.roots) {
            if !self.row(DOING, &self.query.has_rows_until(key)).await?.try_get::<_, bool>(0)? {
                // Undecidable without older rows. The position keeps its old files, so the next read checks again.
                return Ok(());
            }
            if self.tables.kept_rows_since(self.session, evidence.horizon).await? {
                self.bind(position);
                return Ok(());
            }
        }
        let fact = format!(
            "a table of the source query was truncated or replaced, and the row at the stored position {} is missing \
             or different",
            shown(&position.values())
        );
        Err(lost(fact, "restore the table"))
    }

    /// A computed position, such as `created_at::text || id`, can have other values under other settings.
    pub(super) async fn check_settings(&self, position: &PostgresPosition) -> Result<(), ReadError> {
        let stored = position.evidence.as_ref();
        let (zone, style) = stored.map_or(("UTC", "ISO, MDY"), |stored| (&stored.time_zone, &stored.date_style));
        let ignores_settings = self.columns.iter().all(|column| {
            column.table.is_some_and(|table| self.tables.oids.contains(&table))
                || [Type::INT2, Type::INT4, Type::INT8, Type::UUID].contains(&column.kind)
        });
        let has_same_settings = zone == self.tables.time_zone && style == self.tables.date_style;
        if ignores_settings || has_same_settings || position.after.is_none() {
            return Ok(());
        }
        let start = Key::new();
        let first = self.query.first(&start, "ASC");
        let before = key::under(self.session, &settings_when_read(position), DOING, &first).await?;
        let now = self.rows(DOING, &first).await?;
        if key::of_first_row_or_empty(&before)? == key::of_first_row_or_empty(&now)? {
            return Ok(());
        }
        let names = self.query.names();
        let fact =
            format!("position column {names} depends on session settings that changed after the position was stored");
        Err(lost(fact, &format!("run the job with PGTZ={zone:?} and PGDATESTYLE={style:?}")))
    }

    /// Finds rows that `position > $1` never returns. Late ones are counted from `start`, where the window begins.
    pub(super) async fn audit(&self, position: &PostgresPosition, start: &Key, key: &Key) -> Result<(), ReadError> {
        let row = self.row(DOING, &self.query.audit(start, key)).await?;
        let has_null: bool = row.try_get(0)?;
        let at_key: i64 = row.try_get(1)?;
        let in_window: i64 = row.try_get(2)?;
        if has_null {
            return Err(self.null_position());
        }
        if at_key > 1 {
            return Err(self.repeated_position(&position.values()));
        }
        let late = in_window.saturating_sub(position.window.start.rows_since);
        if late > 0 && !self.options.ignores_late_rows {
            let fact = format!(
                "{late} late row(s) appeared at or before position {} in column {} and would be skipped",
                shown(&position.values()),
                self.query.names()
            );
            let repair = "prevent this with a longer allowed_lateness, and do not turn wait_for_writers off. Give \
                these rows new positions";
            return Err(lost(fact, repair));
        }
        Ok(())
    }

    pub(super) fn null_position(&self) -> ReadError {
        ReadError::Refused(format!(
            "a row of the source query has NULL in position column {}; give it a new position or exclude it in the \
             query",
            self.query.names()
        ))
    }

    pub(super) fn repeated_position(&self, values: &[String]) -> ReadError {
        ReadError::Refused(format!(
            "two rows have the position {} in column {}; give one a new position, and add a unique column with then_by",
            shown(values),
            self.query.names()
        ))
    }

    /// Ties the position to the current query and tables. It keeps the settings under which its row was hashed.
    pub(super) fn bind(&self, position: &mut PostgresPosition) {
        let (exact, query) = self.query.digests(position);
        position.origin = Origin { query: exact, files: self.tables.files };
        let rows = self.query.rows_digest(position);
        if let Some(evidence) = &mut position.evidence {
            evidence.query = query;
            evidence.tables = self.tables.roots;
            evidence.horizon = self.tables.horizon;
            evidence.rows = rows;
        }
    }

    /// Like `bind`, for a position whose row was hashed in this transaction.
    pub(super) fn bind_with_new_row(&self, position: &mut PostgresPosition) {
        let time_zone = self.tables.time_zone.clone();
        let date_style = self.tables.date_style.clone();
        position.evidence = Some(Evidence { columns: self.width, time_zone, date_style, ..Evidence::default() });
        self.bind(position);
    }
}

fn settings_when_read(position: &PostgresPosition) -> String {
    let Some(Evidence { time_zone, date_style, .. }) = &position.evidence else { return FIXED_SETTINGS.to_owned() };
    format!("SET LOCAL TimeZone = {}; SET LOCAL DateStyle = {}", literal(time_zone), literal(date_style))
}

fn shown(values: &[String]) -> String {
    values.iter().map(|value| format!("{value:?}")).collect::<Vec<_>>().join(", ")
}
