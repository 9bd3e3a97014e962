//! Finds a target table in the catalog, and checks that it is logged, writable and has the columns that records fill.

use ratified_runtime::SinkError;

use super::table::Table;
use crate::database::{Failure, Session, identifier, qualified, value_at};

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
    let found = session.query_opt(&doing, query, &[&name]).await;
    let Some(row) = found.map_err(Failure::into_determinate)? else {
        let remedy = "create it or set its schema";
        return Err(SinkError::rejected(format!("table {name} does not exist or is not on the search path; {remedy}")));
    };
    let qualified_name = qualified(Some(value_at(&row, 0, &doing)?), value_at(&row, 1, &doing)?);
    let is_logged = value_at::<&str>(&row, 2, &doing)? == "p";
    let may_insert: bool = value_at(&row, 3, &doing)?;
    let checks: String = value_at(&row, 4, &doing)?;
    if !is_logged {
        let why = "a server crash would lose committed rows; use a logged table";
        return Err(SinkError::rejected(format!("table {name} is unlogged or temporary: {why}")));
    }
    if !may_insert {
        return Err(SinkError::rejected(format!(
            "the role has no INSERT privilege on table {name}: GRANT INSERT ON {name} to it"
        )));
    }
    let columns = "SELECT attname::text, format_type(atttypid, atttypmod) || ' ' || attcollation || ' ' || attnotnull \
         FROM pg_attribute WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped ORDER BY attnum";
    let mut missing: Vec<_> = table.columns().iter().collect();
    let mut filled = Vec::new();
    let mut others = Vec::new();
    for row in session.query(&doing, columns, &[&name]).await.map_err(Failure::into_determinate)? {
        let column: String = value_at(&row, 0, &doing)?;
        if table.columns().contains(&column) {
            filled.push(format!("{} {}", identifier(&column), value_at::<&str>(&row, 1, &doing)?));
            missing.retain(|wanted| **wanted != column);
        } else {
            others.push(identifier(&column));
        }
    }
    if let Some(missing) = missing.first() {
        return Err(SinkError::rejected(format!("table {name} has no column {missing:?}")));
    }
    Ok(Found { table: qualified_name, likeness: format!("{}; {checks}", filled.join(", ")), others })
}
