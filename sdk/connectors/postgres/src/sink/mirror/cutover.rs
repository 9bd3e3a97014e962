//! Prepares a mirror's target to take over from its source.

use std::collections::HashSet;

use ratified_runtime::Cause;
use tokio_postgres::{Row, error::SqlState, types::FromSqlOwned};

use super::{
    Comparison, MirrorSink, Verification,
    jobs::move_jobs,
    settings::{connect_separately, target_error},
};
use crate::{
    cdc::{SourceTables, catalog::Catalog},
    database::{Failure, Session, literal, value_at},
};

/// The schemas that have some of tables `$1`, or no table at all.
const SCHEMAS: &str = "SELECT nspname::text FROM pg_namespace AS s WHERE nspname !~ '^pg_|^information_schema$' \
     AND (SELECT bool_or(oid::regclass IN (SELECT to_regclass(name) FROM unnest($1::text[]) AS name)) FROM pg_class \
          WHERE relnamespace = s.oid AND relkind IN ('r', 'p')) IS NOT FALSE";
/// The user's tables other than those with the OIDs `$1`. OIDs below 16384 belong to the system.
const OTHER_TABLES: &str = "SELECT oid::regclass::text FROM pg_class WHERE relkind IN ('r', 'p') AND relpersistence <> \
    't' AND oid >= 16384 AND NOT relispartition AND oid <> ALL ($1::oid[]) AND oid NOT IN (SELECT objid FROM pg_depend \
    WHERE deptype = 'e') ORDER BY 1";
/// The name, owning table and column, and direction of each sequence that no table outside `$1` owns.
const SEQUENCES: &str = "SELECT seqrelid::regclass::text, refobjid::regclass::text, attname::text, seqincrement > 0 \
    FROM pg_sequence JOIN pg_class AS c ON c.oid = seqrelid AND relpersistence <> 't' AND relname <> 'staged_id' LEFT \
    JOIN pg_depend ON classid = 'pg_class'::regclass AND objid = seqrelid AND refclassid = classid AND deptype IN \
    ('a', 'i') LEFT JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid WHERE refobjid IS NULL OR \
    refobjid = ANY ($1::oid[]) ORDER BY 1";
/// Whether the target has sequence `$1` or table `$2`. The role need not have access to other sequences.
const IS_MIRRORED: &str = "SELECT WHERE coalesce(to_regclass($1), to_regclass($2)) IS NOT NULL";
/// The sequence named `$1` and those that column `$3` of table `$2` owns, if they can have the value `$4`.
const COUNTERPARTS: &str = "SELECT seqrelid::regclass::text FROM pg_sequence WHERE $4::int8 BETWEEN seqmin AND seqmax \
    AND (seqrelid = to_regclass($1) OR seqrelid IN ( SELECT objid FROM pg_depend JOIN pg_attribute ON (attrelid, \
    attnum) = (refobjid, refobjsubid) WHERE classid = 'pg_class'::regclass AND refclassid = classid AND attrelid = \
    to_regclass($2) AND attname = $3::name))";

/// The result of [`MirrorSink::cutover`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cutover {
    /// If a table is not equal, nothing else was done.
    pub verification: Verification,
    /// The target's sequences that now continue after the source's.
    pub sequences: Vec<String>,
    /// The objects to drop first: those that affect writes and that the source lacks, and those that it has redefined.
    pub outdated: Vec<Definition>,
    /// What the source has and the target lacks, in the order in which it can be created.
    pub missing: Vec<Definition>,
    /// The source's tables outside the publication, whose rows the target does not have.
    pub unpublished: Vec<String>,
    /// The jobs that wrote to the source, and whose positions and state the target now has.
    pub jobs: Vec<String>,
    /// The jobs that cannot continue in the target, each with the reason.
    pub left_jobs: Vec<String>,
}

/// A default, constraint, index or other object.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Definition {
    /// Its kind and name, as in `index public.orders_by_day`.
    pub name: String,
    /// The SQL that creates it, or drops an outdated one. A function, view or policy has none; use `pg_dump`.
    pub statement: Option<String>,
}

impl Cutover {
    /// Whether all published tables are equal, and no definition is missing or outdated.
    pub fn is_ready(&self) -> bool {
        self.missing.is_empty() && self.outdated.is_empty() && self.verification.tables.iter().all(Comparison::is_equal)
    }
}

impl MirrorSink {
    /// Prepares the target for the application, once writes to the source have stopped: waits for a running job to
    /// catch up, [verifies](Self::verify), advances the target's sequences to the source's, and compares the
    /// definitions. It can be repeated.
    ///
    /// It also copies the [control tables](crate::control_tables) of the jobs that write to the source. Stop those jobs
    /// first. They then continue exactly with the target's URL.
    ///
    /// The report names any job that cannot continue, because it writes to an unpublished table.
    ///
    /// The role needs `SELECT` on the source's sequences and control tables, and `SELECT` and `UPDATE` on the target's
    /// sequences. A sequence is never moved back.
    ///
    /// The result has the statements for the extensions, sequences, defaults, identity columns, constraints, indexes
    /// and triggers that the target lacks, and for filling empty materialized views. Functions, views and policies are
    /// compared by name only. Owners and privileges are not compared.
    ///
    /// # Errors
    /// The source is still being written, a role may not use a sequence, or the verification fails.
    pub async fn cutover(&self, progress: impl FnMut(&Comparison, usize) + Send) -> Result<Cutover, Cause> {
        let source = self.inspect_source().await?;
        let is_newer = source.newer_rows_condition().await?; // SQL that holds for rows written from here on.
        let mut cutover = Cutover {
            verification: Box::pin(self.verify(progress)).await?,
            sequences: Vec::new(),
            outdated: Vec::new(),
            missing: Vec::new(),
            unpublished: Vec::new(),
            jobs: Vec::new(),
            left_jobs: Vec::new(),
        };
        if !cutover.is_ready() {
            return Ok(cutover);
        }
        let published = source.begin(None).await?;
        let session = source.session();
        session.allow_slow_calls(&self.mirrored.publication.database).await?;
        if let Some(table) = find_write(session, &published, &cutover.verification, &is_newer).await? {
            return Err(Cause::new(format!(
                "table {table} of the source was written during the cutover; stop all writes, and repeat it"
            )));
        }
        let target = connect_separately(&self.settings().map_err(target_error)?).await.map_err(target_error)?;
        let (catalog, _) = &published;
        let oids: Vec<_> = catalog.tables.iter().map(|table| table.oid).collect();
        let known = [&oids[..], &catalog.control_tables].concat();
        cutover.sequences = advance_sequences(session, &target, &oids).await?;
        let extra = &self.mirrored.policy.extra_columns;
        compare_definitions(session, &target, catalog, extra, &mut cutover).await?;
        cutover.unpublished = texts(&session.query("list the source's tables", OTHER_TABLES, &[&known]).await?)?;
        Box::pin(move_jobs(session, &target, catalog, &mut cutover)).await?;
        session.run("end the source's snapshot", "COMMIT").await?;
        Ok(cutover)
    }
}

pub(super) fn get<T: FromSqlOwned>(row: &Row, index: usize) -> Result<T, Failure> {
    value_at(row, index, "prepare the cutover")
}

pub(super) fn texts(rows: &[Row]) -> Result<Vec<String>, Failure> {
    rows.iter().map(|row| get(row, 0)).collect()
}

/// A table that has newer rows, or another number of rows than was verified.
async fn find_write(
    source: &Session,
    (catalog, filters): &SourceTables,
    verified: &Verification,
    is_newer: &str,
) -> Result<Option<String>, Failure> {
    for table in catalog.published() {
        let name = table.to_string();
        let filter = filters.get(&table.oid).map_or("true", String::as_str);
        tracing::info!(table = ?name, "checking that writes have stopped");
        let sql = format!("SELECT count(*), bool_or({is_newer}) IS TRUE FROM {} WHERE {filter}", table.own_rows());
        let row = source.query_one(&format!("read table {table}"), &sql, &[]).await?;
        let rows = get::<i64>(&row, 0)?.unsigned_abs();
        if get(&row, 1)? || !verified.tables.iter().any(|compared| compared.table == name && compared.rows == rows) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Never moves a sequence back, because the target may have handed out later values.
async fn advance_sequences(source: &Session, target: &Session, tables: &[u32]) -> Result<Vec<String>, Failure> {
    let mut advanced = Vec::new();
    for row in source.query("list the source's sequences", SEQUENCES, &[&tables]).await? {
        let name: String = get(&row, 0)?;
        let table: Option<String> = get(&row, 1)?;
        let column: Option<String> = get(&row, 2)?;
        if target.query("find a sequence", IS_MIRRORED, &[&name, &table]).await?.is_empty() {
            continue;
        }
        let read = format!("SELECT last_value, is_called FROM {name}");
        let state =
            with_grant(source, &read, "read a sequence of the source", &format!("SELECT ON SEQUENCE {name}")).await?;
        let value: i64 = state.first().map_or(Ok(0), |row| get(row, 0))?;
        let is_called: bool = state.first().map_or(Ok(false), |row| get(row, 1))?;
        let is_ascending = get(&row, 3)?;
        let before = if is_ascending { "<" } else { ">" };
        // A sequence with other bounds is listed among the definitions.
        for own in texts(&target.query("find a sequence", COUNTERPARTS, &[&name, &table, &column, &value]).await?)? {
            let set = format!(
                "SELECT setval({}, {value}, {is_called}) FROM {own} \
                 WHERE last_value {before} {value} OR last_value = {value} AND NOT is_called",
                literal(&own)
            );
            with_grant(target, &set, "set a sequence of the target", &format!("SELECT, UPDATE ON SEQUENCE {own}"))
                .await?;
            advanced.push(own);
        }
    }
    Ok(advanced)
}

pub(super) async fn with_grant(session: &Session, sql: &str, doing: &str, grant: &str) -> Result<Vec<Row>, Failure> {
    let role: String = get(&session.query_one(doing, "SELECT quote_ident(current_user)", &[]).await?, 0)?;
    match session.query(doing, sql, &[]).await {
        Err(failure) if failure.is(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            Err(Failure::permanent(doing, format!("permission denied; run GRANT {grant} TO {role}")))
        }
        result => result,
    }
}

async fn compare_definitions(
    source: &Session,
    target: &Session,
    catalog: &Catalog,
    extra_columns: &[String],
    cutover: &mut Cutover,
) -> Result<(), Failure> {
    let doing = "compare the definitions";
    let sql = include_str!("definitions.sql");
    let tables: Vec<_> = catalog.tables.iter().filter(|table| !table.is_hidden()).map(|table| table.quoted()).collect();
    let schemas = texts(&source.query(doing, SCHEMAS, &[&tables]).await?)?;
    // A row has a key to compare, a name, the SQL that creates it and that drops it, and whether it affects writes.
    let wanted = source.query(doing, sql, &[&tables, &schemas, &extra_columns]).await?;
    let present = target.query(doing, sql, &[&tables, &schemas, &extra_columns]).await?;
    let wanted_keys: HashSet<_> = texts(&wanted)?.into_iter().collect();
    let present_keys: HashSet<_> = texts(&present)?.into_iter().collect();
    let Cutover { outdated, missing, .. } = cutover;
    for row in &wanted {
        if !present_keys.contains(&get::<String>(row, 0)?) {
            missing.push(Definition { name: get(row, 1)?, statement: get(row, 2)? });
        }
    }
    for row in present.iter().rev() {
        let own = Definition { name: get(row, 1)?, statement: get(row, 3)? };
        let is_in_way = get(row, 4)? || missing.iter().any(|wanted| wanted.name == own.name);
        if own.statement.is_some() && is_in_way && !wanted_keys.contains(&get::<String>(row, 0)?) {
            outdated.push(own);
        }
    }
    Ok(())
}
