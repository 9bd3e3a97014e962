//! The target tables as the catalog describes them. They are read before anything is written, and again after a change.

use futures_util::future::BoxFuture;
use tokio_postgres::Row;

use super::{
    catalog::{Behaviour, Fingerprint},
    columns::Column,
    config::Settings,
    control::{self, DDL_LOCK},
    fitness,
    handle::Staging,
    keyed::{self, Keyed},
    names::hash,
    order::Dependencies,
    table::Table,
};
use crate::database::{Failure, Session, identifier, literal, qualified};
use ratified_runtime::SinkError;
use tokio_postgres::error::SqlState;

/// How many digits of a hash name a table for staged rows.
const STAGE_HASH_CHARS: usize = 16;

/// Where the rows of a table are sent.
#[derive(Debug, Clone)]
pub(super) struct Target {
    /// Its place in the sink's list of tables.
    pub(super) index: usize,
    /// The table, quoted and with its schema.
    pub(super) table: String,
    /// The columns that a record fills, quoted.
    pub(super) columns: String,
    /// Their bare names.
    pub(super) filled: Vec<String>,
    /// The bare name of the table that rows are staged in; empty except for [`Staging::Ledger`].
    pub(super) stage: String,
    pub(super) behaviour: Behaviour,
    /// Absent if rows are appended by COPY.
    pub(super) keyed: Option<Keyed>,
    /// Appends a [batch](keyed::batch) in a direct commit. Absent if the result could differ from that of COPY.
    pub(super) insert: Option<String>,
}

impl Target {
    pub(super) fn copy(&self) -> String {
        format!("COPY {} ({}) FROM STDIN", self.table, self.columns)
    }

    pub(super) fn copy_to_stage(&self, settings: &Settings) -> String {
        format!("COPY {} (ratified_id, ratified_seq, {}) FROM STDIN", settings.own(&self.stage), self.columns)
    }

    /// Whether this is the bare name of the table, one of its partitions or its staging table.
    pub(super) fn is_named(&self, name: &str) -> bool {
        self.stage == name || self.behaviour.names.iter().any(|own| own == name)
    }

    fn follows(&self, other: &Self) -> bool {
        let is_keyed = self.keyed.is_some() || other.keyed.is_some();
        self.behaviour.follows(&other.behaviour)
            || (is_keyed && self.behaviour.interacts_with(&other.behaviour))
            || (self.table == other.table && self.behaviour.numbers_rows)
            // Runs in one staging table are identified by ranges of row numbers, so they must not interleave.
            || (!self.stage.is_empty() && self.stage == other.stage)
    }
}

/// All tables of a sink.
#[derive(Debug, Clone)]
pub(super) struct Targets {
    pub(super) tables: Vec<Target>,
    pub(super) order: Dependencies,
    pub(super) fingerprint: Fingerprint,
}

impl Targets {
    /// Finds every table, and creates the staging tables for [`Staging::Ledger`].
    pub(super) async fn find(session: &Session, settings: &Settings, tables: &[Table]) -> Result<Self, SinkError> {
        // Read first, so that a change during the rest is noticed later.
        let fingerprint = Fingerprint::read(session, settings).await.map_err(Failure::into_determinate)?;
        let mut targets = Self { tables: Vec::new(), order: Dependencies::default(), fingerprint };
        targets.extend(session, settings, tables).await?;
        Ok(targets)
    }

    /// Adds the tables that were appended to the list since the last call.
    pub(super) fn extend<'a>(
        &'a mut self,
        session: &'a Session,
        settings: &'a Settings,
        tables: &'a [Table],
    ) -> BoxFuture<'a, Result<(), SinkError>> {
        Box::pin(async move {
            for (index, table) in tables.iter().enumerate().skip(self.tables.len()) {
                let found = find(session, table).await?;
                if table.is_keyed() {
                    keyed::check_hazards(session, settings, table, table.mode.events()).await?;
                }
                fitness::check(session, table, settings.staging).await?;
                let needs_stage = settings.staging == Staging::Ledger && !table.columns.is_empty();
                let stage = if needs_stage { ensure_stage(session, settings, &found).await? } else { String::new() };
                let behaviour = Behaviour::read(session, table).await.map_err(Failure::into_determinate)?;
                let keyed = if table.is_keyed() {
                    Some(Keyed::plan(session, settings, table, &found.table, &behaviour).await?)
                } else {
                    None
                };
                let insert = if settings.is_direct && keyed.is_none() && !behaviour.has_insert_rules {
                    plan_insert(table, &found.table, &Column::read_all(session, table).await?)
                } else {
                    None
                };
                let columns = table.column_list();
                let filled = table.columns().to_vec();
                self.tables.push(Target {
                    index,
                    table: found.table,
                    columns,
                    filled,
                    stage,
                    behaviour,
                    keyed,
                    insert,
                });
            }
            self.order = Dependencies::new(&self.tables, Target::follows);
            Ok(())
        })
    }

    pub(super) fn get(&self, index: usize) -> Result<&Target, SinkError> {
        self.tables.get(index).ok_or_else(|| self.missing(index))
    }

    /// The tables of deleted keys that the targets do without until another writer creates them.
    pub(super) fn awaited(&self) -> Vec<&str> {
        self.tables.iter().filter_map(|target| target.keyed.as_ref()?.awaited.as_deref()).collect()
    }

    /// Whether one of them exists by now.
    pub(super) async fn misses_deletes(&self, session: &Session, settings: &Settings) -> Result<bool, Failure> {
        let awaited = self.awaited();
        Ok(!awaited.is_empty() && keyed::deleted::any_exists_at_commit(session, settings, &awaited).await?)
    }

    pub(super) fn can_screen(&self) -> bool {
        // A target without columns stands for a table whose records have not been seen yet.
        let mut written = self.tables.iter().filter(|target| !target.filled.is_empty() || target.keyed.is_some());
        written.all(|target| target.keyed.is_none() && target.behaviour.screen().is_some())
    }

    pub(super) fn missing(&self, index: usize) -> SinkError {
        no_such_table(index, self.tables.len())
    }
}

fn plan_insert(table: &Table, name: &str, columns: &[Column]) -> Option<String> {
    let cast_type = |name: &String| {
        let column = columns.iter().find(|column| column.name == *name)?;
        column.casts_like_copy.then_some(column.cast_type.as_str())
    };
    let types: Vec<_> = table.columns.iter().map(cast_type).collect::<Option<_>>()?;
    Some(keyed::insert(table, name, &keyed::batch(types)))
}

pub(super) fn no_such_table(index: usize, count: usize) -> SinkError {
    SinkError::unusable(format!("PgRecord::table returned {index}, but the sink has {count} tables, numbered from 0"))
}

pub(super) struct Found {
    /// Quoted, with its schema.
    table: String,
    /// A description of the columns that records fill, and of the checks on them.
    likeness: String,
    /// The other columns, quoted.
    others: Vec<String>,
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

/// Returns the staging table for this target, and creates it if needed. Its name is a hash of the target's columns,
/// types and checks. A target that has changed thus gets a new one, and rows staged in the old one stay readable.
async fn ensure_stage(session: &Session, settings: &Settings, found: &Found) -> Result<String, SinkError> {
    let hashed = hash(&[&found.table, &found.likeness]);
    let stage = format!("staged_{}", hashed.get(..STAGE_HASH_CHARS).unwrap_or(&hashed));
    let quoted = settings.own(&stage);
    let doing = format!("create a staging table for {}", found.table);
    if may_stage(session, settings, found, &stage).await? {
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
async fn may_stage(session: &Session, settings: &Settings, found: &Found, stage: &str) -> Result<bool, SinkError> {
    let numbers = settings.own("staged_id");
    let doing = "find the staging table";
    let target = &found.table;
    let quoted = settings.own(stage);
    let row = session.query_one(doing, STAGE, &[&settings.schema, &stage, target, &numbers]).await;
    let row = row.map_err(Failure::into_determinate)?;
    let is =
        |column: usize| row.try_get::<_, bool>(column).map_err(|error| SinkError::from(Failure::new(doing, error)));
    let lacks: Option<String> = row.try_get(2).map_err(|error| Failure::new(doing, error))?;
    let why = match lacks {
        _ if !is(5)? => format!("it needs the sequence {numbers}: GRANT USAGE ON SEQUENCE {numbers} to this role"),
        _ if is(0)? && !is(1)? => {
            format!("{quoted} is unlogged: a crash of the server empties it; ALTER TABLE ... SET LOGGED")
        }
        Some(lacks) if is(0)? => format!("{quoted} belongs to another role: GRANT {lacks} on it to this role"),
        _ if is(0)? => return Ok(true),
        _ if is(6)? => {
            format!("{target} has a column ratified_id or ratified_seq, which staging tables reserve: rename it")
        }
        _ if !is(3)? => {
            let schema = identifier(&settings.schema);
            format!("the role cannot create tables in {schema}: GRANT CREATE ON SCHEMA {schema} to it")
        }
        _ if !is(4)? => format!("a table like {target} must be created: GRANT SELECT on {target} to this role"),
        _ => return Ok(false),
    };
    Err(SinkError::rejected(format!("Staging::Ledger stages rows for {target} in a table of its own: {why}")))
}
