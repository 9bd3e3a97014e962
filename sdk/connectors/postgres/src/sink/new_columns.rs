//! Adds columns for [`UnknownFields::Add`](ratified_runtime::author::UnknownFields::Add).
//!
//! `ALTER TABLE` needs a lock that conflicts with the writer's own transaction, and would block readers until the
//! commit if it ran inside it. So the writer collects a checkpoint's new fields, rolls back, adds the columns and
//! requests a retry.

use ratified_runtime::{SinkError, spi::Shape};

use super::{
    columns::{Column, list},
    config::Settings,
    connect::{COMMITTER, connect},
    encode::Problem,
    fault::Fault,
    table::MAX_COLUMNS,
};
use crate::database::{checked_name, identifier};

const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"];

/// PostgreSQL never reuses the number of a dropped column, so one stray record must not use them up.
const MAX_NEW_COLUMNS: usize = 500;

/// The fields of the open transaction that have a value but no column.
#[derive(Debug, Default)]
pub(super) struct NewFields {
    fields: Vec<(String, Shape)>,
    /// How many of them earlier records have brought.
    earlier: usize,
}

impl NewFields {
    pub(super) fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    #[inline]
    pub(super) fn start_record(&mut self) {
        self.earlier = self.fields.len();
    }

    /// Drops the fields that only the current record has, because it is rejected.
    pub(super) fn forget_record(&mut self) {
        self.fields.truncate(self.earlier);
    }

    /// The error says why the field cannot become a column.
    pub(super) fn note(&mut self, name: &str, shape: Shape, columns: usize) -> Result<(), Problem> {
        if let Some((_, earlier)) = self.fields.iter_mut().find(|(known, _)| known == name) {
            earlier.merge(Self::flat(shape));
            return Ok(());
        }
        if shape == Shape::Null {
            return Ok(());
        }
        let unfit = |why: String| Problem::Mismatch(format!("{why}; rename or drop the field"));
        let name = checked_name("column", name).map_err(|error| unfit(error.to_string()))?;
        if SYSTEM_COLUMNS.contains(&name.as_str()) {
            return Err(unfit(format!("field {name:?} is named like a system column")));
        }
        if self.fields.len() - self.earlier >= MAX_NEW_COLUMNS {
            return Err(Problem::Invalid(format!(
                "the record has more than {MAX_NEW_COLUMNS} new fields, such as {name:?}; create their columns first, \
                 or nest them in one jsonb column"
            )));
        }
        if columns + self.fields.len() >= MAX_COLUMNS {
            // The job stops, so no record of this checkpoint needs its columns.
            *self = Self::default();
            return Err(Problem::Mismatch(format!(
                "a column for field {name:?} would exceed {MAX_COLUMNS} columns; nest such fields in one jsonb column"
            )));
        }
        self.fields.push((name, Self::flat(shape)));
        Ok(())
    }

    /// Nested values become `jsonb`, so their content need not be remembered.
    fn flat(shape: Shape) -> Shape {
        if matches!(shape, Shape::List(_) | Shape::Fields(_)) { Shape::Other } else { shape }
    }

    /// Adds the columns of each configured table. The result is always an error, which is temporary if they now exist.
    pub(super) async fn add_all(tables: Vec<(usize, Self)>, settings: &Settings) -> SinkError {
        let mut added = Vec::new();
        for (index, fields) in tables {
            let names = list(fields.fields.iter().map(|(name, _)| format!("{name:?}")));
            match fields.alter(settings, index).await {
                Ok(table) => added.push(format!("table {table} has new columns for the fields {names}")),
                Err(error) => return error,
            }
        }
        SinkError::indeterminate(format!("{}; the checkpoint must be written again", added.join(", and ")))
    }

    async fn alter(&self, settings: &Settings, index: usize) -> Result<String, SinkError> {
        let table = settings.tables.get(index).ok_or_else(|| SinkError::unusable("the sink has no table"))?;
        // The rows are already rolled back, so repeating only the current call cannot help.
        let must_abort = |error: SinkError| Fault::from(error).after_rollback();
        let session = connect(settings, COMMITTER).await.map_err(must_abort)?.session;
        let existing = Column::read_all(&session, table).await.map_err(must_abort)?;
        // `IF NOT EXISTS` alone would take the lock even after another worker has added the column.
        let missing = self.fields.iter().filter(|(name, _)| existing.iter().all(|column| column.name != *name));
        let clauses = list(
            missing.map(|(name, shape)| format!("ADD COLUMN IF NOT EXISTS {} {}", identifier(name), sql_type(shape))),
        );
        if !clauses.is_empty() {
            let statement = format!("ALTER TABLE {table} {clauses}");
            session.run("add columns", &statement).await.map_err(|failure| match failure.certainty() {
                Some(_) => SinkError::indeterminate(format!("{failure}; retrying: {statement}")), // It is temporary.
                None => SinkError::unusable(format!("{failure}; as the table's owner, run: {statement}")),
            })?;
            tracing::info!(?statement, "added columns for new fields");
        }
        Ok(table.quoted())
    }
}

fn sql_type(shape: &Shape) -> &'static str {
    match shape {
        Shape::Boolean => "boolean",
        Shape::Integer => "bigint",
        Shape::Float => "double precision",
        Shape::Text => "text",
        Shape::Bytes => "bytea",
        _ => "jsonb",
    }
}
