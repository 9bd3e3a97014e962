//! Checks in the catalog whether a table can accept the sink's rows. A problem that would fail the first row, or every
//! move of staged rows after the commit decision, is thus reported at open.

use ratified_runtime::SinkError;
use tokio_postgres::{Error, Row};

use super::{
    handle::Staging,
    table::{Mode, Table},
};
use crate::database::{Failure, Session};

const TABLE: &str = "SELECT relkind::text, row_security_active(c.oid), (SELECT string_agg(quote_ident(rulename), ', ') \
    FROM pg_rewrite WHERE ev_class = c.oid AND ev_type = '3' AND ev_enabled <> 'D'), (SELECT \
    string_agg(p.oid::regclass::text, ', ') FROM pg_partition_tree(c.oid) t JOIN pg_class p ON p.oid = t.relid WHERE \
    p.relkind = 'f' OR p.relpersistence <> 'p') FROM pg_class c WHERE c.oid = to_regclass($1)";
/// Describes each column. A BEFORE INSERT row trigger may fill any column, so it excuses a missing default. Only a
/// default's privileges on sequences are checked here. CASE keeps the planner from reordering conditions.
const COLUMNS: &str = "SELECT attname::text, attname = ANY($2), attgenerated <> '', has_column_privilege(attrelid, \
    attnum, 'INSERT'), (attnotnull OR typnotnull) AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL AND \
    NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = attrelid AND NOT tgisinternal AND tgtype & 7 = 7), (SELECT \
    string_agg(s.oid::regclass::text, ', ') FROM pg_attrdef f JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass \
    AND d.objid = f.oid AND d.refclassid = 'pg_class'::regclass JOIN pg_class s ON s.oid = d.refobjid WHERE f.adrelid \
    = attrelid AND f.adnum = attnum AND CASE WHEN s.relkind = 'S' THEN NOT has_sequence_privilege(s.oid, 'USAGE, \
    UPDATE') ELSE false END) FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid WHERE attrelid = to_regclass($1) \
    AND attnum > 0 AND NOT attisdropped ORDER BY attnum";

/// Finds functions that an insert calls and that the role may not execute. Moving staged rows calls more of them than
/// the COPY into the staging table does: those of defaults, generated columns and indexes.
const FUNCTIONS: &str = "SELECT string_agg(DISTINCT p.oid::regprocedure::text, ', ') FROM pg_depend d JOIN pg_proc p \
    ON d.refclassid = 'pg_proc'::regclass AND p.oid = d.refobjid WHERE NOT has_function_privilege(p.oid, 'EXECUTE') \
    AND ( d.classid = 'pg_attrdef'::regclass AND d.objid IN ( SELECT f.oid FROM pg_attrdef f JOIN pg_attribute a ON \
    a.attrelid = f.adrelid AND a.attnum = f.adnum WHERE f.adrelid = to_regclass($1) AND (a.attgenerated <> '' OR NOT \
    a.attname = ANY($2))) OR d.classid = 'pg_class'::regclass AND d.objid IN (SELECT indexrelid FROM pg_index WHERE \
    indrelid = to_regclass($1)) OR d.classid = 'pg_constraint'::regclass AND d.objid IN ( SELECT oid FROM \
    pg_constraint WHERE conrelid = to_regclass($1) AND contype = 'c'))";

pub(super) async fn check(session: &Session, table: &Table, staging: Staging) -> Result<(), SinkError> {
    let name = table.quoted();
    let doing = format!("check table {name}");
    let read = |error| Failure::new(&doing, error);
    for row in session.query(&doing, TABLE, &[&name]).await.map_err(Failure::into_determinate)? {
        if let Some(why) = unfit_table(&row, staging).map_err(read)? {
            return Err(SinkError::rejected(format!("table {name} {why}")));
        }
    }
    if table.columns.is_empty() || table.mode == Mode::Delete {
        return Ok(());
    }
    let rows = session.query(&doing, COLUMNS, &[&name, &table.columns()]).await.map_err(Failure::into_determinate)?;
    for row in rows {
        let column: String = row.try_get(0).map_err(read)?;
        if let Some(why) = unfit_column(&row).map_err(read)? {
            return Err(SinkError::rejected(format!("column {column:?} of table {name} {why}")));
        }
    }
    let row = session.query_one(&doing, FUNCTIONS, &[&name, &table.columns()]).await;
    let functions: Option<String> = row.map_err(Failure::into_determinate)?.try_get(0).map_err(read)?;
    let Some(functions) = functions else { return Ok(()) };
    Err(SinkError::rejected(format!(
        "table {name} has a default, generated column, check or index that calls a function this role cannot execute: \
         GRANT EXECUTE ON FUNCTION {functions} to it"
    )))
}

/// Why the table in a row of [`TABLE`] is unfit.
fn unfit_table(row: &Row, staging: Staging) -> Result<Option<String>, Error> {
    const NOT_LOCAL: &str = "the sink writes only to local tables; name the underlying table";
    let kind: &str = row.try_get(0)?;
    let has_row_security: bool = row.try_get(1)?;
    let insert_rules: Option<&str> = row.try_get(2)?;
    let unsafe_partitions: Option<&str> = row.try_get(3)?;
    Ok(Some(if matches!(kind, "v" | "m") {
        format!("is a view: {NOT_LOCAL}")
    } else if kind == "f" {
        format!("is a foreign table: {NOT_LOCAL}")
    } else if !matches!(kind, "r" | "p") {
        format!("is not a table: {NOT_LOCAL}")
    } else if let Some(names) = unsafe_partitions {
        format!("has partitions that are foreign, unlogged or temporary, which cannot commit durably: detach {names}")
    } else if staging == Staging::Prepared && has_row_security {
        "has row security for this role, which COPY does not support: ALTER ROLE ... BYPASSRLS, or use Staging::Ledger"
            .to_owned()
    } else if let (Staging::Ledger, Some(rules)) = (staging, insert_rules) {
        format!(
            "has rules for INSERT, which would rewrite the insert of staged rows: drop {rules}, or use \
             Staging::Prepared"
        )
    } else {
        return Ok(None);
    }))
}

/// Why the column in a row of [`COLUMNS`] is unfit.
fn unfit_column(row: &Row) -> Result<Option<String>, Error> {
    let is_filled: bool = row.try_get(1)?;
    let is_generated: bool = row.try_get(2)?;
    let may_insert: bool = row.try_get(3)?;
    let must_be_filled: bool = row.try_get(4)?;
    let forbidden_sequences: Option<&str> = row.try_get(5)?;
    Ok(Some(if is_filled && is_generated {
        "is generated by the database: remove it from the sink's column list".to_owned()
    } else if is_filled && !may_insert {
        "may not be filled by this role: GRANT INSERT on the table, or on that column, to it".to_owned()
    } else if !is_filled && must_be_filled {
        "may not be NULL, has no default and is not filled: fill it, or ALTER TABLE ... SET DEFAULT".to_owned()
    } else if !is_filled && let Some(sequences) = forbidden_sequences {
        format!("takes its default from {sequences}: GRANT USAGE ON SEQUENCE {sequences} to this role")
    } else {
        return Ok(None);
    }))
}
