//! Finds a target table in the catalog, and checks that it is logged, writable and has the columns that records fill.

use ratified_runtime::SinkError;
use tokio_postgres::Row;

use super::table::Table;
use crate::database::{Failure, Session, identifier, qualified};

pub(super) struct Found {
    /// Quoted, with its schema.
    pub(super) table: String,
    /// A description of the columns that records fill, and of the checks on them.
    pub(super) likeness: String,
    /// The other columns, quoted.
    pub(super) others: Vec<String>,
}

pub(super) async fn find(session: &Session, table: &Table) -> Result<Found, SinkError> {
    let name = table.quoted();
    let doing = format!("read the definition of table {name}");
    let query = "SELECT nspname::text, relname::text, relpersistence::text, \
         has_any_column_privilege(pg_class.oid, 'INSERT'), \
         coalesce((SELECT string_agg(pg_get_constraintdef(c.oid), '; ' ORDER BY conname) FROM pg_constraint c \
                   WHERE conrelid = pg_class.oid AND contype = 'c'), '') \
         FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace WHERE pg_class.oid = to_regclass($1)";
    let read = |error| SinkError::from(Failure::new(&doing, error));
    let found = session.query_opt(&doing, query, &[&name]).await;
    let Some(row) = found.map_err(Failure::into_determinate)? else {
        return Err(SinkError::rejected(format!(
            "table {name} does not exist or is not on the search path; create it \
             or set its schema"
        )));
    };
    if row.try_get::<_, String>(2).map_err(read)? != "p" {
        let why = "a server crash would lose committed rows; use a logged table";
        return Err(SinkError::rejected(format!("table {name} is unlogged or temporary: {why}")));
    }
    if !row.try_get::<_, bool>(3).map_err(read)? {
        return Err(SinkError::rejected(format!(
            "the role has no INSERT privilege on table {name}: GRANT INSERT ON {name} to it"
        )));
    }
    let schema: String = row.try_get(0).map_err(read)?;
    let relation: String = row.try_get(1).map_err(read)?;
    let checks: String = row.try_get(4).map_err(read)?;
    let columns = "SELECT attname::text, format_type(atttypid, atttypmod) || ' ' || attcollation || ' ' || attnotnull \
         FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum";
    let rows = session.query(&doing, columns, &[&name]).await;
    let columns = rows.map_err(Failure::into_determinate)?.iter().map(column).collect::<Result<Vec<_>, _>>();
    let columns = columns.map_err(read)?;
    if let Some(missing) = table.columns().iter().find(|name| !columns.iter().any(|(has, _)| has == *name)) {
        return Err(SinkError::rejected(format!("table {name} has no column {missing:?}")));
    }
    let (filled, others): (Vec<_>, Vec<_>) = columns.into_iter().partition(|(name, _)| table.columns().contains(name));
    let filled: Vec<_> = filled.iter().map(|(name, kind)| format!("{} {kind}", identifier(name))).collect();
    Ok(Found {
        table: qualified(Some(&schema), &relation),
        likeness: format!("{}; {checks}", filled.join(", ")),
        others: others.iter().map(|(name, _)| identifier(name)).collect(),
    })
}

fn column(row: &Row) -> Result<(String, String), tokio_postgres::Error> {
    Ok((row.try_get(0)?, row.try_get(1)?))
}
