//! The staging tables, in which rows wait for their commit under [`Staging::Ledger`](crate::Staging::Ledger).

use ratified_runtime::SinkError;
use tokio_postgres::error::SqlState;

use super::{
    config::Settings,
    control::{self, DDL_LOCK},
    definition::Found,
    names::hashed_table,
};
use crate::database::{Failure, Session, identifier, literal, value_at};

/// Returns the staging table for this target, and creates it if needed. Its name is a hash of the target's columns,
/// types and checks. A target that has changed thus gets a new one, and rows staged in the old one stay readable.
pub(super) async fn ensure_stage(session: &Session, settings: &Settings, found: &Found) -> Result<String, SinkError> {
    let stage = hashed_table("staged", &[&found.table, &found.likeness]);
    let quoted = settings.own(&stage);
    let doing = format!("create a staging table for {}", found.table);
    if check_stage(session, settings, found, &stage).await? {
        return Ok(stage);
    }
    let drops: String = found.others.iter().map(|column| format!("DROP COLUMN {column} CASCADE, ")).collect();
    let comment = literal(&format!("rows that ratified has staged for {}", found.table));
    let statements = format!(
        "SELECT pg_advisory_xact_lock({DDL_LOCK}); CREATE TABLE {quoted} (LIKE {} INCLUDING CONSTRAINTS); \
         ALTER TABLE {quoted} {drops}ADD COLUMN ratified_id bigint NOT NULL, ADD COLUMN ratified_seq bigint NOT NULL, \
         ADD PRIMARY KEY (ratified_id, ratified_seq); COMMENT ON TABLE {quoted} IS {comment}; {}",
        found.table,
        control::hand_over(&settings.schema, &[&stage])
    );
    match session.run(&doing, &statements).await {
        // Another worker was faster.
        Err(failure) if failure.is(&SqlState::DUPLICATE_TABLE) => Ok(stage),
        made => made.map(|()| stage).map_err(Failure::into_determinate),
    }
}

const STAGE: &str = "SELECT s.oid IS NOT NULL, s.relpersistence IS DISTINCT FROM 'u', (SELECT string_agg(p, ', ') FROM \
    unnest(ARRAY['SELECT', 'INSERT', 'DELETE']) p WHERE NOT has_table_privilege(s.oid, p)), has_schema_privilege($1, \
    'CREATE'), has_table_privilege($3::text::regclass, 'SELECT'), has_sequence_privilege($4::text::regclass, 'USAGE, \
    UPDATE'), EXISTS (SELECT FROM pg_attribute WHERE attrelid = $3::text::regclass AND attname IN ('ratified_id', \
    'ratified_seq') AND NOT attisdropped) FROM (VALUES (1)) v LEFT JOIN pg_namespace n ON nspname = $1 LEFT JOIN \
    pg_class s ON s.relnamespace = n.oid AND s.relname = $2";

/// Returns whether the staging table exists. Fails if the role may not use it or, if it is missing, may not create it.
async fn check_stage(session: &Session, settings: &Settings, found: &Found, stage: &str) -> Result<bool, SinkError> {
    let numbers = settings.own("staged_id");
    let doing = "find the staging table";
    let target = &found.table;
    let quoted = settings.own(stage);
    let row = session.query_one(doing, STAGE, &[&settings.schema, &stage, target, &numbers]).await;
    let row = row.map_err(Failure::into_determinate)?;
    let exists: bool = value_at(&row, 0, doing)?;
    let is_logged: bool = value_at(&row, 1, doing)?;
    let missing_privileges: Option<&str> = value_at(&row, 2, doing)?;
    let may_create: bool = value_at(&row, 3, doing)?;
    let may_read_target: bool = value_at(&row, 4, doing)?;
    let may_use_sequence: bool = value_at(&row, 5, doing)?;
    let has_reserved_column: bool = value_at(&row, 6, doing)?;
    let why = if !may_use_sequence {
        format!("it needs the sequence {numbers}: GRANT USAGE ON SEQUENCE {numbers} to this role")
    } else if exists && !is_logged {
        format!("{quoted} is unlogged: a crash of the server empties it; ALTER TABLE ... SET LOGGED")
    } else if exists {
        let Some(lacks) = missing_privileges else { return Ok(true) };
        format!("{quoted} belongs to another role: GRANT {lacks} on it to this role")
    } else if has_reserved_column {
        format!("{target} has a column ratified_id or ratified_seq, which staging tables reserve: rename it")
    } else if !may_create {
        format!("the role cannot create tables in {0}: GRANT CREATE ON SCHEMA {0} to it", identifier(&settings.schema))
    } else if !may_read_target {
        format!("a table like {target} must be created: GRANT SELECT on {target} to this role")
    } else {
        return Ok(false);
    };
    Err(SinkError::rejected(format!("Staging::Ledger stages rows for {target} in a table of its own: {why}")))
}
