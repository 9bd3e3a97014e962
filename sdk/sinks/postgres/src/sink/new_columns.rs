//! Adds columns for [`UnknownFields::Add`](ratified_runtime::UnknownFields::Add).
//!
//! `ALTER TABLE` needs a lock that conflicts with the writer's own transaction, and would block readers until the commit
//! if it ran inside it. So the writer collects a checkpoint's new fields, rolls back, adds the columns and requests a
//! retry.

use ratified_runtime::{SinkError, value::Shape};

use super::{
    columns::{Column, list},
    config::Settings,
    connect::{COMMITTER, connect},
    table::MAX_COLUMNS,
};
use crate::database::{checked_name, identifier};

const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"];

/// The fields of the open transaction that have a value but no column.
#[derive(Debug, Default)]
pub(super) struct NewFields(Vec<(String, Shape)>);

impl NewFields {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The error says why the field cannot become a column.
    pub(super) fn note(&mut self, name: &str, shape: Shape, columns: usize) -> Result<(), String> {
        if let Some((_, earlier)) = self.0.iter_mut().find(|(known, _)| known == name) {
            earlier.merge(Self::flat(shape));
        } else if shape != Shape::Null {
            let name = checked_name("column", name).map_err(|error| format!("{error}; rename or drop the field"))?;
            if SYSTEM_COLUMNS.contains(&name.as_str()) {
                return Err(format!("field {name:?} is named like a system column; rename or drop the field"));
            }
            if columns + self.0.len() >= MAX_COLUMNS {
                return Err(format!(
                    "a column for field {name:?} would exceed {MAX_COLUMNS} columns; nest such fields in one jsonb column"
                ));
            }
            self.0.push((name, Self::flat(shape)));
        }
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
            match fields.alter(settings, index).await {
                Err(error) => return error,
                Ok(table) => added.push(format!(
                    "table {table} has new columns for the fields {}",
                    list(fields.0.iter().map(|(name, _)| format!("{name:?}")))
                )),
            }
        }
        SinkError::indeterminate(format!("{}; the checkpoint must be written again", added.join(", and ")))
    }

    async fn alter(&self, settings: &Settings, index: usize) -> Result<String, SinkError> {
        let table = settings.tables.get(index).ok_or_else(|| SinkError::unusable("the sink has no table"))?;
        let session = connect(settings, COMMITTER).await.map_err(must_abort)?.session;
        let existing = Column::read_all(&session, table).await.map_err(must_abort)?;
        // `IF NOT EXISTS` alone would take the lock even after another worker has added the column.
        let missing = self.0.iter().filter(|(name, _)| existing.iter().all(|column| column.name != *name));
        let clauses = list(
            missing.map(|(name, shape)| format!("ADD COLUMN IF NOT EXISTS {} {}", identifier(name), sql_type(shape))),
        );
        if !clauses.is_empty() {
            let statement = format!("ALTER TABLE {table} {clauses}");
            session.run("add columns", &statement).await.map_err(|failure| match failure.certainty() {
                Some(_) => SinkError::indeterminate(format!("{failure}; retrying: {statement}")),
                None => SinkError::unusable(format!("{failure}; as the table's owner, run: {statement}")),
            })?;
            tracing::info!(?statement, "added columns for new fields");
        }
        Ok(table.quoted())
    }
}

/// The rows are already rolled back, so repeating only the current call cannot help.
fn must_abort(error: SinkError) -> SinkError {
    super::writer::ends_the_transaction(error.into())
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
